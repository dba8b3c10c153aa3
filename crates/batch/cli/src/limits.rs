//! Page sizes, timeouts and buffer limits of the client commands.

use std::time::Duration;

/// How long `logs job/NAME` waits for the Job's first Pod (kubectl's `--pod-running-timeout`).
pub const FIRST_POD_TIMEOUT: Duration = Duration::from_secs(20);
/// Chunks of output that `run` prints between checks for Job and Pod updates.
pub const LOG_BATCH_CHUNKS: usize = 64;
/// Distinct startup problems that `run` remembers in order not to repeat them.
pub const MAX_STARTUP_NOTICES: usize = 1024;
/// How long a container may outlast the others of its Pod before `run` names it.
pub const OPEN_POD_DELAY: Duration = Duration::from_secs(5);
/// How long the evidence for a report is read without a message.
pub const SLOW_REPORT_DELAY: Duration = Duration::from_secs(10);
/// How long `run` waits for Pods to be deleted after Ctrl-C.
pub const INTERRUPT_TIMEOUT: Duration = Duration::from_secs(300);
/// Buffered output above which `run` stops reading logs.
pub const MAX_BUFFERED_OUTPUT_BYTES: usize = 256 << 10;
/// How long an interrupted `run` waits for its output to be flushed.
pub const INTERRUPTED_OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum Jobs that `wait` watches at once.
pub const MAX_CONCURRENT_WAITS: usize = 64;
/// Maximum objects that a command looks up or deletes at once.
pub const MAX_CONCURRENT_REQUESTS: usize = 16;
/// The time that `wait` has to look up its Jobs, even if `--timeout` is shorter.
pub const WAIT_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a Job may stay unchanged before `wait` looks for the reason.
pub const WAIT_REASON_DELAY: Duration = Duration::from_secs(10);
/// That time doubles up to this while the Job stays unchanged.
pub const MAX_WAIT_REASON_DELAY: Duration = Duration::from_secs(300);
/// How often `wait` reads the record of a Job that it cannot watch.
pub const RECORD_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Jobs in the table of `history` without `--limit`.
pub const HISTORY_DEFAULT_JOBS: usize = 100;
/// Running Jobs, and waiting ones, that `queue` lists without `--limit`.
pub const QUEUE_DEFAULT_JOBS: usize = 20;

/// How long a blocked run keeps printing logs, which do not end if other Pods are still running.
pub const BLOCKER_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes at the end of a log from which a report quotes the last lines.
pub const LOG_TAIL_BYTES: usize = 2048;

/// Bytes of forwarded standard input that are kept, so that a retry can read them again.
pub const MAX_REPLAYED_INPUT_BYTES: usize = 256 << 20;
