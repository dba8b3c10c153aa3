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
/// Pods of each phase that `why` reads.
pub const WHY_MAX_PODS: usize = 500;
/// Maximum length of the other lists that `why` reads.
pub const WHY_MAX_OBJECTS: usize = 2000;
/// Pods or failure groups whose Events, inputs or logs `why` reads.
pub const WHY_MAX_EXAMPLES: usize = 5;
/// How long `why` waits for the log of a Pod.
pub const WHY_LOG_TIMEOUT: Duration = Duration::from_secs(5);
