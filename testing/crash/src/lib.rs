//! Crash tests for a real server with real containers. They verify that no acknowledged write is
//! lost, no container runs twice and nothing leaks.
//!
//! Each round submits a mixed workload (`workload`) while finished Jobs are audited (`audit`) and
//! deleted. Then either a process is killed at a random time (`kill_targets`) or the server crashes
//! at a named point (`points`). After the restart (`process`), every acknowledged write must be
//! present (`ledger`). The workload also runs a CronJob (`scheduled_runs`) and detaches Pods from
//! their Jobs (`orphans`). Finally everything is deleted, every container run must be in the
//! archive (`history`), and the host is checked for leaks (`leaks`). Only processes that belong to
//! the run's data directory are killed.
//!
//! A soak test (`soak`) runs the same workload and audit for a long time, without crashes and with
//! additional CronJobs (`cron_jobs`). The server's resource usage must not grow (`resource_usage`).
//!
//! [`sweeps`] tests the results of commands instead, through the command line.

mod audit;
mod batches;
mod cron_jobs;
pub mod faults;
mod history;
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
pub mod sweeps;
mod user;
mod wait;
mod workload;

use std::{collections::BTreeMap, path::PathBuf};

pub use points::{CrashPoint, SyncTarget};
pub use rounds::run;
pub use user::WorkloadStats;

/// Options of a crash or soak run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The `piecework` binary.
    pub program: PathBuf,
    /// An OCI layout with the image `busybox`.
    pub image: PathBuf,
    /// An empty directory for the data, the evidence files and the logs.
    pub directory: PathBuf,
    /// Seeds the workload and the choice and timing of kills.
    pub seed: u64,
}

impl Options {
    /// The server's data directory.
    fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }
}

/// Where the node agent runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentMode {
    /// Inside the server process.
    InServer,
    /// In a separate `piecework agent` process.
    Separate,
}

/// Statistics of a crash run.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    pub rounds: u32,
    pub work: WorkloadStats,
    pub servers_killed: usize,
    /// Server crashes per named crash point, included in `servers_killed`.
    pub crashes_by_point: BTreeMap<CrashPoint, usize>,
    /// Kills of a separate agent process.
    pub agents_killed: usize,
    pub spawners_killed: usize,
    pub shims_killed: usize,
    /// Attempts found in the history after their Jobs were deleted.
    pub archived_attempts: usize,
}

impl std::fmt::Display for Summary {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Summary {
            rounds,
            work,
            servers_killed,
            agents_killed,
            spawners_killed,
            shims_killed,
            crashes_by_point,
            archived_attempts,
        } = self;
        let named = crashes_by_point.values().sum::<usize>();
        let min_per_point = crashes_by_point.values().min().unwrap_or(&0);
        write!(
            formatter,
            "{rounds} rounds: {servers_killed} servers ({named} at {} named points, at least \
             {min_per_point} at each), ",
            crashes_by_point.len()
        )?;
        write!(
            formatter,
            "{agents_killed} agents, {spawners_killed} spawners, {shims_killed} shims killed; \
             {work}, {archived_attempts} archived attempts"
        )
    }
}
