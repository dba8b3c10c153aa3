//! Named crash points: before and after each kind of sync, and after each stage of a Job or CronJob
//! plan.
//!
//! The workload must reach every listed point, or the round would never finish.

use std::{ffi::OsString, fmt, path::Path};

use rand::{RngExt, rngs::StdRng};

/// A point at which the server can be made to crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CrashPoint {
    BeforeSync(SyncTarget),
    AfterSync(SyncTarget),
    /// The name of a `reconcile::job::Stage`.
    AfterStage(&'static str),
    /// The name of a `reconcile::cron::Stage`, or `CreateJob`, which is in the middle of `Start`.
    AfterCronJobStage(&'static str),
}

/// The files whose syncs are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SyncTarget {
    /// Any file. The first syncs happen during startup: keys, directories and the kubeconfig.
    Any,
    /// The store's write-ahead log, synced on commit.
    Log,
    /// The store's database file, synced at checkpoints.
    Database,
    /// The intent records, which mark that a container may have run.
    Intents,
}

const ALL_POINTS: [CrashPoint; 19] = [
    CrashPoint::AfterSync(SyncTarget::Log),
    CrashPoint::AfterStage("CreatePods"),
    CrashPoint::BeforeSync(SyncTarget::Intents),
    CrashPoint::AfterCronJobStage("CreateJob"),
    CrashPoint::BeforeSync(SyncTarget::Any),
    CrashPoint::AfterStage("WriteStatus"),
    CrashPoint::AfterSync(SyncTarget::Database),
    CrashPoint::AfterStage("AdoptPods"),
    CrashPoint::AfterCronJobStage("Start"),
    CrashPoint::BeforeSync(SyncTarget::Log),
    CrashPoint::AfterStage("RemoveFinalizers"),
    CrashPoint::AfterSync(SyncTarget::Intents),
    CrashPoint::AfterCronJobStage("WriteStatus"),
    CrashPoint::AfterSync(SyncTarget::Any),
    CrashPoint::AfterStage("ReleasePods"),
    CrashPoint::AfterStage("DeletePods"),
    CrashPoint::BeforeSync(SyncTarget::Database),
    CrashPoint::AfterCronJobStage("DeleteHistory"),
    CrashPoint::AfterCronJobStage("DeleteJobs"),
];

/// Returns the points that a server can reach. Without an agent it writes no intent records.
pub fn list_reachable(has_agent: bool) -> Vec<CrashPoint> {
    let needs_agent = |point: &CrashPoint| {
        matches!(
            point,
            CrashPoint::BeforeSync(SyncTarget::Intents)
                | CrashPoint::AfterSync(SyncTarget::Intents)
        )
    };
    ALL_POINTS.into_iter().filter(|point| has_agent || !needs_agent(point)).collect()
}

/// Crashes the server the n-th time (1-based) that it passes a point.
#[derive(Debug, Clone, Copy)]
pub struct CrashTrigger(CrashPoint, u32);

impl CrashTrigger {
    /// Picks an occurrence that is reached within about a second of load.
    pub fn choose(point: CrashPoint, random: &mut StdRng) -> Self {
        let max_occurrence = match point {
            CrashPoint::BeforeSync(files) | CrashPoint::AfterSync(files) => match files {
                SyncTarget::Any => 16,
                SyncTarget::Log => 60,
                // The first sync belongs to the recovery from the previous crash.
                SyncTarget::Database => 3,
                SyncTarget::Intents => 10,
            },
            CrashPoint::AfterStage("DeletePods" | "AdoptPods" | "ReleasePods")
            | CrashPoint::AfterCronJobStage(_) => 1,
            CrashPoint::AfterStage(_) => 10,
        };
        CrashTrigger(point, random.random_range(1..=max_occurrence))
    }

    /// Returns the environment that arms the trigger. `library` is the fault injection library.
    /// Stage points need a binary built with the `crash-points` feature.
    pub fn environment(self, library: &Path) -> [(&'static str, OsString); 2] {
        let CrashTrigger(point, number) = self;
        let (side, files) = match point {
            CrashPoint::BeforeSync(files) => ("before", files),
            CrashPoint::AfterSync(files) => ("after", files),
            CrashPoint::AfterStage(stage) => return build_stage_environment("job", stage, number),
            CrashPoint::AfterCronJobStage(stage) => {
                return build_stage_environment("cronjob", stage, number);
            }
        };
        let paths = match files {
            SyncTarget::Any => "*",
            SyncTarget::Log => "*/store.db-wal",
            SyncTarget::Database => "*/store.db",
            SyncTarget::Intents => "*/runtime/intents*",
        };
        [
            ("LD_PRELOAD", library.into()),
            ("PIECEWORK_DIES", format!("{side} {number} {paths}").into()),
        ]
    }
}

/// Builds the environment that crashes the server after a stage. `controller` is the name of the
/// controller's module.
fn build_stage_environment(
    controller: &str,
    stage: &str,
    number: u32,
) -> [(&'static str, OsString); 2] {
    let filter = format!(
        "warn,piecework=info,kube_client=off,piecework_controllers::{controller}::applier=trace"
    );
    [
        ("RUST_LOG", filter.into()),
        ("PIECEWORK_DIES_AFTER_STAGE", format!("{number} {stage}").into()),
    ]
}

impl fmt::Display for CrashTrigger {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}, occurrence {}", self.0, self.1)
    }
}
