//! What the scheduler remembers between rounds: whose turn it is, and the reservations.
//!
//! When the only GPU becomes free, all shares are zero. Namespaces break such ties by start-time
//! fair queuing: each start postpones the namespace's next turn by the Pod's weighted share. Jobs
//! go to the back of their namespace's line.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use crate::{
    ledger::{Ledger, Share},
    reservation::{Aging, Reservation},
    unit::job_key,
};

/// The number of namespaces, and of Jobs, beyond which the earlier half of the turns is forgotten.
const MAX_TURNS: usize = 1024;

/// State to pass from each round to the next. Losing it only restarts turns and reservations.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    /// The latest turn that a namespace has taken. Idle namespaces cannot save up earlier ones.
    virtual_time: Share,
    namespace_turns: BTreeMap<String, Share>,
    job_turns: BTreeMap<String, JobTurn>,
    job_turn_count: u64,
    /// In order of precedence.
    pub(crate) reservations: Vec<Reservation>,
    pub(crate) aging: Aging,
}

/// A Job's place among those of its namespace. The lowest goes first.
pub(crate) type JobRank = (Share, JobTurn);

/// A Job's place in line.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobTurn {
    waiting_since: Timestamp,
    /// Orders turns taken at the same time. Zero if the Job has had none.
    sequence: u64,
}

impl JobTurn {
    pub fn is_first(self) -> bool {
        self.sequence == 0
    }
}

impl Memory {
    /// Returns the virtual time of the namespace's next turn.
    pub(crate) fn namespace_turn(&self, namespace: &str) -> Share {
        self.namespace_turns.get(namespace).copied().unwrap_or(0)
    }

    /// Returns whether others have taken turns that come after the namespace's next one.
    pub(crate) fn is_overdue(&self, namespace: &str) -> bool {
        self.namespace_turn(namespace) < self.virtual_time
    }

    pub(crate) fn record_namespace_turn(&mut self, namespace: &str, cost: Share) {
        self.virtual_time = self.virtual_time.max(self.namespace_turn(namespace));
        insert_turn(&mut self.namespace_turns, namespace, self.virtual_time + cost.max(1));
    }

    /// Ranks a Job whose first waiting Pod dates from `created`.
    pub(crate) fn rank_job(
        &self,
        namespace: &str,
        job: &str,
        created: Option<Timestamp>,
        ledger: &Ledger<'_>,
    ) -> JobRank {
        let last = self.job_turns.get(job).copied().unwrap_or_default();
        let waiting_since = last.waiting_since.max(created.unwrap_or_default()).min(ledger.now);
        (ledger.job_share(namespace, job), JobTurn { waiting_since, ..last })
    }

    pub(crate) fn record_job_turn(&mut self, pod: &Pod, now: Timestamp) {
        self.job_turn_count += 1;
        let turn = JobTurn { waiting_since: now, sequence: self.job_turn_count };
        insert_turn(&mut self.job_turns, job_key(pod), turn);
    }
}

fn insert_turn<T: Ord + Copy>(turns: &mut BTreeMap<String, T>, key: &str, turn: T) {
    if turns.len() >= MAX_TURNS {
        let mut all: Vec<T> = turns.values().copied().collect();
        let median = *all.select_nth_unstable(MAX_TURNS / 2).1;
        turns.retain(|_, turn| *turn > median);
    }
    turns.insert(key.to_owned(), turn);
}
