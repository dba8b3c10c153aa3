//! What fails, and when: one thing at a time, of everything that a majority can do without.
//!
//! In: a seed. Out: steps, timed by the cluster's own beats (renewals of Leases: some five a second). Never: two failures that together
//! leave no majority of etcd.

use piecework_sim::random::Random;

use crate::topology::{AGENTS, SERVERS};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// `kill -9` of a server, which is started again.
    KillServer(usize),
    /// A server that stands still (SIGSTOP) and goes on with what it believed.
    PauseServer(usize),
    KillEtcd(usize),
    /// The cable of a machine with a server and an etcd member.
    CutServer(usize),
    KillAgent(usize),
    CutAgent(usize),
}

#[derive(Debug, Clone, Copy)]
pub struct Step {
    /// Beats after the end of the one before.
    pub after: u64,
    pub failure: Failure,
    /// Beats.
    pub lasts: u64,
}

/// Nodes are given up after ten seconds, leaders after three: some failures are shorter, some longer.
const LASTS: [u64; 4] = [3, 15, 30, 75];

pub fn plan(seed: u64) -> Vec<Step> {
    let mut random = Random::of(seed, "failures", 0);
    (0..random.between(2, 3))
        .map(|_| {
            let (server, agent) = (random.between(0, SERVERS as u64 - 1) as usize, random.between(0, AGENTS as u64 - 1) as usize);
            let failure = random.pick(&[
                Failure::KillServer(server),
                Failure::PauseServer(server),
                Failure::KillEtcd(server),
                Failure::CutServer(server),
                Failure::KillAgent(agent),
                Failure::CutAgent(agent),
            ]);
            Step { after: random.between(2, 12), failure, lasts: random.pick(&LASTS) }
        })
        .collect()
}
