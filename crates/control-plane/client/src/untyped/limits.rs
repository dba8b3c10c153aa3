//! Page sizes and timeouts of lists and watches.

use std::time::Duration;

/// Objects per page of a list request.
pub const LIST_PAGE_SIZE: usize = 500;

/// Timeout for one page of the list that precedes a watch.
pub const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the response to any other read may be silent.
pub const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for establishing a watch.
pub const WATCH_START_TIMEOUT: Duration = Duration::from_secs(30);

/// The server-side timeout of an informer's watch. A dead watch must be detected well before a
/// Job's Pod expectations expire.
pub const WATCH_TIMEOUT_SECONDS: u32 = 140;

/// Delay before reopening a watch that failed or closed without an event.
pub const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Consecutive watch failures after which a command fails.
pub const RECONNECT_ATTEMPTS: u32 = 10;

/// A watch that is idle for this long is reopened. Servers send a bookmark every minute.
pub const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(WATCH_TIMEOUT_SECONDS as u64 + 10);
