//! Generates a failure schedule from a seed.
//!
//! Failures happen one at a time, so etcd always keeps its quorum. Time is measured in heartbeats
//! (Lease renewals, about five per second).

use piecework_sim::random::Random;

use crate::topology::{AGENTS, SERVERS};

/// A failure of the server, etcd member or agent with the given index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// Kills a server with SIGKILL and restarts it.
    KillServer(usize),
    /// Pauses a server with SIGSTOP. It resumes with stale state.
    PauseServer(usize),
    KillEtcd(usize),
    /// Disconnects a host that runs a server and an etcd member.
    PartitionServer(usize),
    KillAgent(usize),
    PartitionAgent(usize),
}

/// One entry of a failure schedule.
#[derive(Debug, Clone, Copy)]
pub struct ScheduledFailure {
    /// Heartbeats after the previous step.
    pub delay: u64,
    pub failure: Failure,
    /// Duration in heartbeats.
    pub duration: u64,
}

/// Durations on both sides of the leader timeout (three seconds) and the node timeout (ten).
const DURATIONS: [u64; 4] = [3, 15, 30, 75];

/// Generates two or three consecutive failures from `seed`.
pub fn generate_schedule(seed: u64) -> Vec<ScheduledFailure> {
    let mut random = Random::new(seed, "failures", 0);
    (0..random.between(2, 3))
        .map(|_| {
            let server = random.between(0, SERVERS as u64 - 1) as usize;
            let agent = random.between(0, AGENTS as u64 - 1) as usize;
            let failure = random.pick(&[
                Failure::KillServer(server),
                Failure::PauseServer(server),
                Failure::KillEtcd(server),
                Failure::PartitionServer(server),
                Failure::KillAgent(agent),
                Failure::PartitionAgent(agent),
            ]);
            ScheduledFailure {
                delay: random.between(2, 12),
                failure,
                duration: random.pick(&DURATIONS),
            }
        })
        .collect()
}
