//! Worker counts, intervals and limits of the controllers.
//!
//! Limits that affect decisions are defined in `piecework-reconcile`.

use std::time::Duration;

use piecework_reconcile::{job::state::BACKOFF_CAP, node};

/// Default maximum backoff between Pod retries (six minutes, as on the Jobs page).
pub const JOB_BACKOFF_CAP: Duration = BACKOFF_CAP.unsigned_abs();
/// Default number of concurrent Job syncs. Higher than upstream's 5, because syncs mostly wait for
/// durable writes, which can share a commit.
pub const JOB_WORKERS: usize = 64;
/// Time without a new sync after which a controller starts one although all workers are busy.
pub const SPARE_SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of such syncs: enough to keep that pace during the longest webhook timeout.
pub const MAX_SPARE_SYNCS: usize = 320;
/// Time without a finished write after which the scheduler or the volume controller leaves the rest
/// of a batch to the background.
pub const WRITE_STALL_TIMEOUT: Duration = Duration::from_millis(250);
/// Concurrent Job syncs at which a new Job's first status write is deferred for batching.
pub const HIGH_LOAD_JOBS: usize = 8;
/// Pods per Job, excluding counted successes, at which its syncs are paced.
pub const SYNC_PACING_THRESHOLD: usize = 1000;
/// Minimum interval between paced syncs, per Pod. About ten times the cost of reading one.
pub const SYNC_INTERVAL_PER_POD: Duration = Duration::from_micros(20);
/// Cap on the interval between paced syncs. Equal to upstream's delay for Pod events.
pub const MAX_SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// How long after a Job's creation its dependencies and inputs may be missing.
pub const REFERENCE_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// How often an input chunk, or the record of a deleted dependency, is read while unavailable.
pub const REFERENCE_RETRY_PERIOD: Duration = Duration::from_secs(2);
/// Total size of the cached input chunks.
pub const INPUT_CACHE_BYTES: usize = 32 << 20;
/// Cached input chunks of all Jobs.
pub const INPUT_CACHE_CHUNKS: usize = 1024;
/// Cached input chunks of one Job. Items start in order, so only retries need earlier chunks.
pub const INPUT_CACHE_CHUNKS_PER_JOB: usize = 4;
/// Concurrent finalizer removals for Pods of deleted or finished Jobs.
pub const ORPHAN_WORKERS: usize = 16;
/// Concurrent CronJob syncs (spec/jobs.md, appendix B).
pub const CRON_JOB_WORKERS: usize = 5;
/// Concurrent TTL checks of finished Jobs.
pub const TTL_WORKERS: usize = 16;
/// Concurrent webhook requests per allowed URL prefix, finalizer updates, and notice syncs.
pub const WEBHOOK_WORKERS: usize = 8;
/// How long a webhook destination may take to respond, including the connection setup.
pub const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a Job with OOM retries reuses its copy of the LimitRanges, quotas and node sizes.
pub const SIZE_LIMITS_MAX_AGE: Duration = Duration::from_secs(30);
/// Concurrent garbage collector syncs of each kind.
pub const GC_WORKERS: usize = 32;
/// Locks that namespaces are hashed into while they are listed for orphaning.
pub const GC_LISTING_LOCKS: usize = 32;
/// How long foreground deletions wait for the first list of a custom kind.
pub const GC_NEW_KIND_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a deletion that waits for the garbage collector's caches is checked.
pub const GC_RECHECK_PERIOD: Duration = Duration::from_millis(200);
/// Concurrent cleanups of namespaces, and of CustomResourceDefinitions.
pub const CLEANUP_WORKERS: usize = 16;
/// How long one read of custom objects may take, since a conversion webhook can hang.
pub const CUSTOM_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Custom objects per list request, so that a long list does not time out.
pub const CUSTOM_LIST_PAGE: u32 = 250;
/// How often to recheck an owner that exists but is not cached, since its deletion may produce no
/// event.
pub const GC_UNCACHED_OWNER_PERIOD: Duration = Duration::from_secs(30);
/// Concurrent Service endpoint syncs.
pub const ENDPOINTS_WORKERS: usize = 2;
/// Concurrent syncs of ResourceQuotas, and of PodDisruptionBudgets.
pub const POLICY_WORKERS: usize = 5;
/// How often a PodDisruptionBudget rereads the scale of a custom workload.
pub const CUSTOM_SCALE_PERIOD: Duration = Duration::from_secs(30);
/// How often quota usage is recomputed, as upstream.
pub const QUOTA_RESYNC_PERIOD: Duration = Duration::from_secs(300);
/// Concurrent scheduler writes, which bind Pods or mark them unschedulable.
pub const BINDING_WORKERS: usize = 64;
/// Concurrent deletions by the Pod garbage collector.
pub const POD_GC_REQUESTS: usize = 64;
/// New Pods that trigger an early Pod garbage collection, because a large Job can exceed the
/// retention limit within one interval.
pub const POD_GC_NEW_PODS: usize = 4000;
/// Requests in flight for one stage of one plan.
pub const REQUESTS_PER_STAGE: usize = 64;
/// Conflicts after which a live Pod is marked as a disruption target without a version check.
pub const DISRUPTION_CONFLICTS: usize = 3;
/// Pods whose ephemeral claims are created concurrently, as upstream.
pub const EPHEMERAL_VOLUME_WORKERS: usize = 5;
/// Concurrent volume deletions. Each can occupy a shared blocking thread for minutes.
pub const MAX_CONCURRENT_VOLUME_DELETES: usize = 8;
/// Initial backoff after a failed sync (spec/jobs.md 4.1).
pub const RETRY_BASE: Duration = Duration::from_secs(1);
/// Maximum backoff after failed syncs (spec/jobs.md 4.1).
pub const RETRY_CAP: Duration = Duration::from_secs(60);
/// How often the Event for a pending claim is repeated.
pub const CLAIM_EVENT_PERIOD: Duration = Duration::from_secs(600);
/// Maximum delay before the sync of an account's Job is retried after a 503.
pub const UNAVAILABLE_RETRY: Duration = Duration::from_secs(5);
/// Delay before retrying a failed CronJob history cleanup.
pub const CRON_HISTORY_RETRY: Duration = Duration::from_secs(10);
/// Failed history deletions after which a CronJob sync moves on, so that undeletable Jobs do not
/// delay new runs.
pub const CRON_HISTORY_FAILURES: usize = 8;
/// Initial backoff for controllers whose failures usually come from a stale cache.
pub const CONFLICT_RETRY_BASE: Duration = Duration::from_millis(20);
/// Time without a heartbeat after which a node's status becomes `Unknown` (upstream's default).
pub const NODE_MONITOR_GRACE_PERIOD: Duration = node::DEFAULT_GRACE_PERIOD.unsigned_abs();
/// How often node health is checked (upstream's default).
pub const NODE_MONITOR_PERIOD: Duration = Duration::from_secs(5);
/// How often unschedulable Pods are retried, and their Events repeated, if nothing changes
/// (spec/jobs.md 11).
pub const UNSCHEDULABLE_RETRY: Duration = Duration::from_secs(300);
/// How often Pods are retried while a reservation is charged for keeping them waiting.
pub const RESERVATION_RETRY: Duration = Duration::from_secs(10);
/// How long a starting scheduler waits for past usage.
pub const USAGE_LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Repeated `FailedScheduling` Events per round, matching the Event burst size. The rest follow in
/// later rounds.
pub const REPEATS_PER_ROUND: usize = 256;
/// New unschedulable reasons reported per round, twice `QUEUE_HEAD`. The rest follow in later
/// rounds.
pub const REPORTS_PER_ROUND: usize = 128;
/// Length of the queue head. After a round that leaves more Pods than this waiting, a change
/// retries only the head, plus up to this many later Pods whose requirements differ.
pub const QUEUE_HEAD: usize = 64;
/// Delay before all groups of the queue are retried again, per Pod that such a round left waiting.
/// About ten times the cost of decoding and trying one.
pub const ALL_GROUPS_DELAY_PER_POD: Duration = Duration::from_micros(300);
/// How often the next `REPORTS_PER_ROUND` Pods of a backlog are reviewed after a change.
pub const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// Replaces `REVIEW_INTERVAL` once `QUEUE_HEAD` Pods have been bound since the last review. In a
/// queue that moves this fast, messages are soon obsolete and compete with bindings.
pub const BUSY_REVIEW_INTERVAL: Duration = Duration::from_secs(5);
/// The longest queue in which every Pod gets `FailedScheduling` Events, and not only the front.
pub const MAX_QUEUE_WITH_EVENTS: usize = 256;
/// Initial backoff after a failed binding (spec/jobs.md 11).
pub const SCHEDULING_RETRY_BASE: Duration = Duration::from_secs(1);
/// How long capacity stays reserved for a binding with an unknown outcome before the API server is
/// queried.
pub const UNCONFIRMED_BINDING_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum backoff between binding attempts.
pub const SCHEDULING_RETRY_CAP: Duration = Duration::from_secs(10);
/// How often to recheck a volume's claim, or a claim's Pod, that exists but is not cached.
pub const UNCACHED_RECHECK_PERIOD: Duration = Duration::from_secs(1);
/// Concurrent syncs of each of Deployments, ReplicaSets, ReplicationControllers and StatefulSets.
pub const WORKLOAD_WORKERS: usize = 5;
/// Delay before such a workload is checked again after a sync that read from the API. The cache may
/// never see an object that the sync saw, if a relist skips its whole lifetime.
pub const WORKLOAD_RECHECK_PERIOD: Duration = Duration::from_secs(1);
/// How long a partly bound gang may be stalled before its bound Pods are evicted.
pub const GANG_RELEASE_DELAY: Duration = Duration::from_secs(15);

/// The number of recently used Jobs, and of waiting Pods, that stay decoded in the informer caches.
pub const RECENT_DECODED_OBJECTS: usize = 256;
/// Objects that a controller reads in larger groups, such as the Pods of one Job, stay decoded.
pub const MAX_PACKED_GROUP_SIZE: usize = 16;
