//! Named limits of the controllers (docs/limits.md lists them). The limits of decisions are beside the decisions in `piecework-reconcile`.
//!
//! In: nothing. Out: constants. Never: a value that a test depends on for its speed.

use piecework_reconcile::{job::memory::BACKOFF_CAP, node};
use std::time::Duration;

/// Default cap of the back-off between retries of a Job's Pods (seed: six minutes).
pub const JOB_BACKOFF_CAP: Duration = BACKOFF_CAP.unsigned_abs();
/// Jobs worked on at the same time by default. Upstream has 5; a sync waits for durable writes most of its time, and many Jobs should share
/// those.
pub const JOB_WORKERS: usize = 64;
/// Jobs worked on at the same time from which on the first status of a new one waits for more to tell.
pub const CROWD_OF_JOBS: usize = 8;
/// Pods of one Job, without the successes that it has counted, from which on its syncs are paced.
pub const PACED_PODS: usize = 1000;
/// Time from the beginning of such a sync to that of the next, for each of these Pods: about ten times what reading one takes.
pub const SYNC_PACE_PER_POD: Duration = Duration::from_micros(20);
/// The same for all of them at most. Upstream lets changes of Pods wait as long.
pub const LONGEST_SYNC_PACE: Duration = Duration::from_secs(1);
/// Pods of Jobs that are gone or finished, freed of their finalizer at the same time.
pub const ORPHAN_WORKERS: usize = 16;
/// CronJobs worked on at the same time (spec/jobs.md, appendix B).
pub const CRON_JOB_WORKERS: usize = 5;
/// Finished Jobs looked at for their TTL at the same time.
pub const TTL_WORKERS: usize = 16;
/// Objects worked on at the same time by the garbage collector.
pub const GC_WORKERS: usize = 32;
/// Owners that the garbage collector remembers as gone (upstream's number).
pub const GC_ABSENT_OWNERS: usize = 500;
/// How often an object is looked at whose owner exists, but is not in the cache: nothing would tell of its end.
pub const GC_UNSEEN_OWNER_PERIOD: Duration = Duration::from_secs(30);
/// Services whose endpoints are worked on at the same time.
pub const ENDPOINTS_WORKERS: usize = 2;
/// How often what a quota counts is counted anew (upstream's period).
pub const QUOTA_RECOUNT: Duration = Duration::from_secs(300);
/// Pods bound, or told unschedulable, at the same time.
pub const BINDING_WORKERS: usize = 64;
/// Pods removed at the same time by the Pod garbage collector.
pub const POD_GC_REQUESTS: usize = 64;
/// New Pods after which the Pod garbage collector looks before its time: a large Job ends more in 20 s than are to be kept.
pub const POD_GC_NEW_PODS: usize = 4000;
/// Requests in flight for one stage of one plan.
pub const REQUESTS_PER_STAGE: usize = 64;
/// Conflicts after which a Pod that has to leave, and was just read as not ended, is marked whatever its version.
pub const DISRUPTION_CONFLICTS: usize = 3;
/// Volumes that are erased at the same time. Each keeps one of the threads that everybody needs, perhaps for minutes.
pub const ERASURES: usize = 8;
/// First delay after a failed sync; doubles (spec/jobs.md 4.1).
pub const RETRY_BASE: Duration = Duration::from_secs(1);
/// Longest delay after failed syncs (spec/jobs.md 4.1).
pub const RETRY_CAP: Duration = Duration::from_secs(60);
/// How often it is said again why a claim waits.
pub const CLAIM_EVENT_PERIOD: Duration = Duration::from_secs(600);
/// Until an old Job of a CronJob that could not be deleted is tried again.
pub const CRON_HISTORY_RETRY: Duration = Duration::from_secs(10);
/// Refused deletions of old Jobs after which one sync of a CronJob tries no more: each run may add one, and waits for them all.
pub const CRON_HISTORY_FAILURES: usize = 8;
/// First delay after a conflict in the garbage collector and the namespace controller, whose caches only have to catch up.
pub const CATCH_UP_BASE: Duration = Duration::from_millis(20);
/// A node that was not heard of for so long is unknown (upstream's default).
pub const NODE_MONITOR_GRACE_PERIOD: Duration = node::SILENCE.unsigned_abs();
/// How often nodes are looked at although nothing happens (upstream's default).
pub const NODE_MONITOR_PERIOD: Duration = Duration::from_secs(5);
/// How often unschedulable Pods are tried again without any change of the cluster, and told the same again (spec/jobs.md 11).
pub const UNSCHEDULABLE_RETRY: Duration = Duration::from_secs(300);
/// Unschedulable Pods that are told the same again in one round: so many Events are written at once. The others' turn comes in later
/// rounds.
pub const REPEATS_PER_ROUND: usize = 256;
/// Unschedulable Pods that are told something new in one round; the others' turn comes in the next ones. Twice `QUEUE_HEAD`.
pub const TOLD_PER_ROUND: usize = 128;
/// Pods at the head of the queue. While more than these are unschedulable, only they are decided whenever something changes, and as many
/// behind them that ask for something else.
pub const QUEUE_HEAD: usize = 64;
/// The others are decided after this time for each unschedulable Pod: about ten times what deciding one takes.
pub const QUEUE_TAIL_PAUSE: Duration = Duration::from_micros(100);
/// Delay after a binding failed; doubles up to the cap (spec/jobs.md 11).
pub const SCHEDULING_RETRY_BASE: Duration = Duration::from_secs(1);
/// How long a Pod keeps its room whose binding may have happened, before the API server is asked.
pub const BINDING_DOUBT: Duration = Duration::from_secs(10);
/// Longest delay between tries of a binding.
pub const SCHEDULING_RETRY_CAP: Duration = Duration::from_secs(10);
/// How often a volume is looked at whose claim exists, but is not in the cache. The same for a claim and its Pod.
pub const UNSEEN_PERIOD: Duration = Duration::from_secs(1);
