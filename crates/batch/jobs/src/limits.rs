//! Timeouts and size limits for building, following and explaining Jobs.

use std::time::Duration;

/// Capacity of the log queue of `run`. A full queue blocks the readers.
pub const LOG_QUEUE_CHUNKS: usize = 64;

/// How much of an unfinished line stays in memory. The rest waits in a temporary file.
pub const MAX_LOG_LINE_BYTES: usize = 64 << 10;

/// Output from Kubernetes that `run` keeps in memory until its turn. The rest waits in a file.
pub const SPOOL_MEMORY_BYTES: usize = 16 << 20;

/// Maximum size of a file of items, and of a grid.
pub const MAX_INPUT_BYTES: usize = 256 << 20;

/// The most items of a command, from all its sources together.
pub const MAX_ITEMS: usize = 10_000_000;

/// The most columns of a table. Each becomes a variable of every item.
pub const MAX_COLUMNS: usize = 2000;

/// The most that a Job takes of its caller's variables, which is the size of a Secret.
pub const MAX_VARIABLES_BYTES: usize = 1 << 20;

/// The smallest `--memory`. Anything less is a missing unit, or `m` (milli) instead of `Mi`.
pub const MIN_MEMORY_BYTES: i64 = 1 << 20;

/// How long a reader keeps following a container that still runs after its Job has ended.
pub const LOG_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The least time between two reads of a Job's new records, so that one covers many items.
pub const RECORD_POLL_PERIOD: Duration = Duration::from_millis(50);
/// There is no such pause if only this many items are left.
pub const MAX_UNPACED_ROWS: usize = 16;

/// How long a request for rows or output may be silent before it is repeated.
pub const READ_SILENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a reader that does not follow its Job waits for a server that is down.
pub const MAX_BRIEF_OUTAGE: Duration = Duration::from_secs(10);

/// Items in one request for rows.
pub const ITEM_PAGE_ROWS: usize = 500;
/// Such requests that a reader of many items makes in advance.
pub const ITEM_PAGES_AHEAD: usize = 3;

/// Maximum concurrent log streams of `logs -f` or `run`.
pub const MAX_LOG_STREAMS: usize = 64;

/// Items whose collected files `run` downloads at once.
pub const MAX_CONCURRENT_DOWNLOADS: usize = 8;

/// Problems with collected files that are spelled out. The others are counted.
pub const MAX_LISTED_FILE_PROBLEMS: usize = 20;

/// Timeout for cleanup in `run`: force-deleting Pods, rolling back Jobs and restoring a TTL.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum concurrent Pod deletions after a second interrupt.
pub const MAX_CONCURRENT_DELETES: usize = 32;

/// Minimum `ttlSecondsAfterFinished` of a Job while `run` follows it.
pub const MIN_RUN_TTL_SECONDS: u64 = 3600;

/// How long `run` keeps its temporary server for webhooks. Enough for five quick attempts.
pub const WEBHOOK_WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// How often `run` checks whether a webhook was delivered.
pub const WEBHOOK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum attempts of `trigger` when simultaneous triggers take the Job's name.
pub const TRIGGER_ATTEMPTS: u32 = 32;

/// Pods of each phase that `why` reads.
pub const WHY_MAX_PODS: usize = 500;

/// Maximum length of the other lists that `why` reads.
pub const WHY_MAX_OBJECTS: usize = 2000;

/// Pods or failure groups whose Events, inputs or logs `why` reads.
pub const WHY_MAX_EXAMPLES: usize = 5;

/// How long `why` waits for the log of a Pod.
pub const WHY_LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// The largest `--gang`. The names of all members must fit into one environment variable.
pub const MAX_GANG_SIZE: i64 = 1000;

/// How long a submission to Kubernetes waits to learn whether its image has `sh`.
pub const SHELL_PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// How often it asks.
pub const SHELL_PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The most input ConfigMaps of a Job on Kubernetes, where every Pod mounts all of them.
pub const MAX_LAUNCHER_CHUNKS: usize = 64;

/// The longest list of item indexes on Kubernetes. Linux limits one argument to 128 KiB.
pub const MAX_LAUNCHER_INDEXES_BYTES: usize = 120 << 10;

/// How long an upload or download retries while the content store fails.
pub const MAX_STORE_OUTAGE: Duration = Duration::from_secs(30);

/// Levels of owners above a Job that are searched for its Kueue Workload.
pub const MAX_OWNER_DEPTH: usize = 4;

/// Waiting Jobs of one queue view whose Kueue Workloads are read.
pub const MAX_QUEUE_WORKLOADS: usize = 20;
