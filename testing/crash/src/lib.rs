//! Crashes of a real server with real containers: nothing acknowledged is lost, nothing runs twice, nothing is left.
//!
//! In: the built binary, an image layout, a seed. Out: what was done, or the first law that was broken, with the objects that show it.
//! Never: kills a process that does not belong to its own data directory; waits for time where there is an event.
//!
//! A round is: a mixed workload (`workload`) comes in through the API while Jobs that have ended are audited (`audit`) and deleted; at a
//! random moment somebody is killed (`kill_targets`), or the server dies at a named one (`points`); the server comes back (`process`), and what
//! it had acknowledged is there (`ledger`). Beside the Jobs a CronJob runs (`scheduled_runs`), and Pods are taken from their Jobs (`orphans`). At
//! the end everything is deleted, and the machine is as it was (`leaks`).
//!
//! A soak (`soak`) is the same user and the same audit without any crash, for a long time, with CronJobs beside it (`cron_jobs`): what the
//! server holds must not grow (`resource_usage`).

mod audit;
mod cron_jobs;
pub mod faults;
mod kill_targets;
mod leaks;
mod ledger;
mod orphans;
mod points;
mod process;
mod resource_usage;
mod rounds;
mod scheduled_runs;
pub mod soak;
mod user;
mod wait;
mod workload;

use std::{collections::BTreeMap, path::PathBuf};

pub use points::{Files, Point};
pub use rounds::run;
pub use user::Work;

/// What to run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The `piecework` binary.
    pub program: PathBuf,
    /// An OCI layout with the image `busybox`.
    pub image: PathBuf,
    /// An empty directory: data, evidence and the server's log go there.
    pub directory: PathBuf,
    /// Decides what is created, who is killed, and when.
    pub seed: u64,
}

impl Options {
    /// The server's data directory.
    fn data(&self) -> PathBuf {
        self.directory.join("data")
    }
}

/// Where the node agent runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Agent {
    /// It dies with the server.
    InServer,
    /// `piecework agent`: either outlives the other.
    Apart,
}

/// What was done.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    pub rounds: u32,
    pub work: Work,
    pub servers_killed: usize,
    /// Of these, at each named point that they have.
    pub at_points: BTreeMap<Point, usize>,
    /// Without their server.
    pub agents_killed: usize,
    pub spawners_killed: usize,
    pub shims_killed: usize,
}

impl std::fmt::Display for Summary {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Summary { rounds, work, servers_killed, agents_killed, spawners_killed, shims_killed, at_points } = self;
        let (named, least) = (at_points.values().sum::<usize>(), at_points.values().min().unwrap_or(&0));
        write!(
            formatter,
            "{rounds} rounds: {servers_killed} servers ({named} at {} named points, at least {least} at each), ",
            at_points.len()
        )?;
        write!(formatter, "{agents_killed} agents, {spawners_killed} spawners, {shims_killed} shims killed; {work}")
    }
}
