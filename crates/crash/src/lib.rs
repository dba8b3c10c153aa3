//! Crashes of a real server with real containers: nothing acknowledged is lost, nothing runs twice, nothing is left.
//!
//! In: the built binary, an image layout, a seed. Out: what was done, or the first law that was broken, with the objects that show it.
//! Never: kills a process that does not belong to its own data directory; waits for time where there is an event.
//!
//! A round is: a mixed workload (`workload`) comes in through the API while Jobs that have ended are audited (`audit`) and deleted; at a
//! random moment somebody is killed (`victims`), or the server dies at a named one (`syncs`); the server comes back (`server`), and what it
//! had acknowledged is there (`ledger`). At the end everything is deleted, and the machine is as it was (`remains`).
//!
//! A soak (`soak`) is the same user and the same audit without any crash, for a long time, with CronJobs beside it (`cron_jobs`): what the
//! server holds must not grow (`holdings`).

mod audit;
mod cron_jobs;
mod holdings;
mod ledger;
mod remains;
mod rounds;
mod server;
pub mod soak;
pub mod syncs;
mod user;
mod victims;
mod workload;

use std::path::PathBuf;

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

/// What was done.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    pub rounds: u32,
    pub work: Work,
    pub servers_killed: usize,
    /// Of these, at a named moment: before or after one of their syncs.
    pub at_syncs: usize,
    pub spawners_killed: usize,
    pub shims_killed: usize,
}

impl std::fmt::Display for Summary {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "{} rounds: {} servers ({} at a named sync), {} spawners, {} shims killed; {}",
            self.rounds, self.servers_killed, self.at_syncs, self.spawners_killed, self.shims_killed, self.work
        )
    }
}
