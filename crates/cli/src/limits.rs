//! Page sizes, timeouts and buffer limits of the client commands.

use std::time::Duration;

/// Objects per page of a list request.
pub const LIST_PAGE_SIZE: usize = 500;
/// Delay before reopening a watch that failed or closed without an event.
pub const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Consecutive watch failures after which a command fails.
pub const RECONNECT_ATTEMPTS: u32 = 10;
/// A watch that is idle for this long is reopened. Servers send a bookmark every minute.
pub const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(150);
/// How long `logs job/NAME` waits for the Job's first Pod (kubectl's `--pod-running-timeout`).
pub const FIRST_POD_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum attempts of `apply` when it conflicts with concurrent updates.
pub const APPLY_ATTEMPTS: u32 = 5;
/// Maximum size of a manifest.
pub const MAX_MANIFEST_BYTES: u64 = 32 << 20;
/// Timeout for downloading a manifest, including redirects.
pub const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Redirects that the download of a manifest follows.
pub const MAX_DOWNLOAD_REDIRECTS: usize = 10;
/// How long `run` waits for a running service to become ready before it starts the Jobs anyway.
/// The delays that the service's probes declare are added.
pub const SERVICE_READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Upper bound of the whole wait for services, including image pulls.
pub const SERVICE_START_TIMEOUT: Duration = Duration::from_secs(600);
/// How often `run` reads the state of services while it waits for them.
pub const SERVICE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often `run` reads the state of services while Jobs run.
pub const SERVICE_MONITOR_INTERVAL: Duration = Duration::from_secs(1);
/// Restarts after which a container of a service counts as crashing for good.
pub const MAX_SERVICE_RESTARTS: u64 = 3;
/// Time without a restart after which the earlier restarts of a ready service no longer count.
pub const SERVICE_STEADY_TIME: Duration = Duration::from_secs(60);
/// Time for nodes to install the forwarding rules of new endpoints, which the API does not show.
pub const SERVICE_SETTLE_DELAY: Duration = Duration::from_millis(500);
/// The longest grace period of a service's Pods at the end of a run.
pub const SERVICE_GRACE_SECONDS: u64 = 3;
/// How long `run` waits for a service to be deleted.
pub const SERVICE_REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Log lines that `run` shows of a crashed service.
pub const SERVICE_LOG_LINES: usize = 10;
/// Capacity of the log queue of `run`. A full queue blocks the readers.
pub const LOG_QUEUE_CHUNKS: usize = 128;
/// Chunks of output that `run` prints between checks for Job and Pod updates.
pub const LOG_BATCH_CHUNKS: usize = 64;
/// Log lines longer than this are read in chunks.
pub const MAX_LOG_LINE_BYTES: usize = 64 << 10;
/// Open and waiting log readers above which `run` stops observing new Pods.
pub const MAX_PENDING_LOGS: usize = 4096;
/// Distinct startup problems that `run` remembers in order not to repeat them.
pub const MAX_STARTUP_NOTICES: usize = 1024;
/// Maximum size of the input of `--each-line`.
pub const MAX_INPUT_BYTES: usize = 256 << 20;
/// The smallest `--memory`. Anything less is a missing unit, or `m` (milli) instead of `Mi`.
pub const MIN_MEMORY_BYTES: i64 = 1 << 20;
/// How long `run` waits for the next log line after its Jobs have finished.
pub const LOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum attempts of `run` to open a log that is not available yet.
pub const LOG_ATTEMPTS: u32 = 5;
/// Delay between attempts to open a log.
pub const LOG_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long `run` waits for Pods to be deleted after Ctrl-C.
pub const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum concurrent log streams of `logs -f` or `run`.
pub const MAX_LOG_STREAMS: usize = 64;
/// Maximum concurrent Pod deletions after a second interrupt.
pub const MAX_CONCURRENT_DELETES: usize = 32;
/// How long an interrupted `run` waits for an in-flight Job creation.
pub const INTERRUPTED_CREATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for cleanup in `run`: force-deleting Pods, rolling back Jobs and restoring a TTL.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum `ttlSecondsAfterFinished` of a Job while `run` follows it.
pub const MIN_RUN_TTL_SECONDS: u64 = 3600;
/// How long `run` keeps its temporary server for webhooks. Enough for five quick attempts.
pub const WEBHOOK_WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// How often `run` checks whether a webhook was delivered.
pub const WEBHOOK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Buffered output above which `run` stops reading logs.
pub const MAX_BUFFERED_OUTPUT_BYTES: usize = 256 << 10;
/// How long an interrupted `run` waits for its output to be flushed.
pub const INTERRUPTED_OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum attempts of `trigger` when simultaneous triggers take the Job's name.
pub const TRIGGER_ATTEMPTS: u32 = 32;
/// Maximum Jobs that `wait` watches at once.
pub const MAX_CONCURRENT_WAITS: usize = 64;
/// The time that `wait` has to look up its Jobs, even if `--timeout` is shorter.
pub const WAIT_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often `wait` reads the record of a Job that it cannot watch.
pub const RECORD_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Waiting Jobs that `queue` lists without `--limit`.
pub const QUEUE_DEFAULT_JOBS: usize = 20;
/// Maximum length of a reason in the table of `queue`.
pub const QUEUE_MAX_MESSAGE_BYTES: usize = 100;

/// Pods of each phase that `why` reads.
pub const WHY_MAX_PODS: usize = 500;
/// Maximum length of the other lists that `why` reads.
pub const WHY_MAX_OBJECTS: usize = 2000;
/// Pods or failure groups whose Events, inputs or logs `why` reads.
pub const WHY_MAX_EXAMPLES: usize = 5;
/// How long `why` waits for the log of a Pod.
pub const WHY_LOG_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum rehearsals of `run --adapt`. A change can uncover further blockers.
pub const MAX_ADAPT_ROUNDS: u32 = 32;
/// Replicas of one service that the check places. A node holds fewer Pods than this.
pub const MAX_CHECKED_REPLICAS: u64 = 256;
/// Minimum delay between two searches for blockers during a run.
pub const BLOCKER_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The delay after a search for blockers, as a multiple of the time that the search took.
pub const BLOCKER_POLL_IDLE_FACTOR: u32 = 30;
/// How long a blocked run keeps printing logs, which do not end if other Pods are still running.
pub const BLOCKER_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an error that may be transient, such as an unreachable registry, can hold up a run.
pub const BLOCKER_TIMEOUT: Duration = Duration::from_secs(20);
/// The same for a missing object or a paused Job, which are read directly from the server.
pub const CONFIRMED_BLOCKER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a run waits for something that only a Pod which never ends could provide.
pub const SERVICE_PROVIDER_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest wait for a back-off or for node pressure to end.
pub const MAX_RECOVERY_TIME: Duration = Duration::from_secs(360);

/// Bytes of forwarded standard input that are kept, so that a retry can read them again.
pub const MAX_REPLAYED_INPUT_BYTES: usize = 256 << 20;
