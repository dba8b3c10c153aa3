//! Named moments to die at: right before and right after each kind of sync, and after the stages of the plans of Jobs and CronJobs.
//!
//! In: a point, and at which time of passing it. Out: the environment of a server that dies there. Never: a point that the workload may
//! not get to: the round would last for ever.

use std::{ffi::OsString, fmt, path::Path};

use rand::{Rng, rngs::StdRng};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Point {
    BeforeSync(Files),
    AfterSync(Files),
    /// The name of a `reconcile::job::Stage`.
    AfterStage(&'static str),
    /// The name of a `reconcile::cron::Stage`, or `CreateJob`: in the middle of `Start`.
    AfterCronJobStage(&'static str),
}

/// Whose syncs are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Files {
    /// The first syncs of a server are of its start: keys, directories, the kubeconfig.
    Any,
    /// The store's write-ahead log: commits.
    Log,
    /// The store's file: checkpoints.
    Database,
    /// That a container may have run.
    Intents,
}

const ALL: [Point; 19] = [
    Point::AfterSync(Files::Log),
    Point::AfterStage("CreatePods"),
    Point::BeforeSync(Files::Intents),
    Point::AfterCronJobStage("CreateJob"),
    Point::BeforeSync(Files::Any),
    Point::AfterStage("WriteStatus"),
    Point::AfterSync(Files::Database),
    Point::AfterStage("AdoptPods"),
    Point::AfterCronJobStage("Start"),
    Point::BeforeSync(Files::Log),
    Point::AfterStage("RemoveFinalizers"),
    Point::AfterSync(Files::Intents),
    Point::AfterCronJobStage("WriteStatus"),
    Point::AfterSync(Files::Any),
    Point::AfterStage("ReleasePods"),
    Point::AfterStage("DeletePods"),
    Point::BeforeSync(Files::Database),
    Point::AfterCronJobStage("DeleteHistory"),
    Point::AfterCronJobStage("DeleteJobs"),
];

/// All that a server gets to. One without an agent starts no containers.
pub fn of_server(has_agent: bool) -> Vec<Point> {
    let is_agents = |point: &Point| matches!(point, Point::BeforeSync(Files::Intents) | Point::AfterSync(Files::Intents));
    ALL.into_iter().filter(|point| has_agent || !is_agents(point)).collect()
}

/// The n-th time that a server passes a point, from 1 on.
#[derive(Debug, Clone, Copy)]
pub struct Moment(Point, u32);

impl Moment {
    /// Within about a second of work.
    pub fn choose(point: Point, random: &mut StdRng) -> Self {
        let latest = match point {
            Point::BeforeSync(files) | Point::AfterSync(files) => match files {
                Files::Any => 16,
                Files::Log => 60,
                // The first is of the recovery from the crash before.
                Files::Database => 3,
                Files::Intents => 10,
            },
            Point::AfterStage("DeletePods" | "AdoptPods" | "ReleasePods") | Point::AfterCronJobStage(_) => 1,
            Point::AfterStage(_) => 10,
        };
        Moment(point, random.random_range(1..=latest))
    }

    /// `library`: that of `faults`. Stages need a binary built with the `crash-points` feature.
    pub fn environment(self, library: &Path) -> [(&'static str, OsString); 2] {
        let Moment(point, number) = self;
        let (side, files) = match point {
            Point::BeforeSync(files) => ("before", files),
            Point::AfterSync(files) => ("after", files),
            Point::AfterStage(stage) => return after_stage("job", stage, number),
            Point::AfterCronJobStage(stage) => return after_stage("cronjob", stage, number),
        };
        let paths = match files {
            Files::Any => "*",
            Files::Log => "*/store.db-wal",
            Files::Database => "*/store.db",
            Files::Intents => "*/runtime/intents*",
        };
        [("LD_PRELOAD", library.into()), ("PIECEWORK_DIES", format!("{side} {number} {paths}").into())]
    }
}

/// `controller`: its module.
fn after_stage(controller: &str, stage: &str, number: u32) -> [(&'static str, OsString); 2] {
    let filter = format!("warn,piecework=info,kube_client=off,piecework_controllers::{controller}::applier=trace");
    [("RUST_LOG", filter.into()), ("PIECEWORK_DIES_AFTER_STAGE", format!("{number} {stage}").into())]
}

impl fmt::Display for Moment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}, number {}", self.0, self.1)
    }
}
