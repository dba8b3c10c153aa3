//! Page sizes and timeouts of lists and watches.

use std::time::Duration;

/// Objects per page of a list request.
pub const LIST_PAGE_SIZE: usize = 500;

/// Delay before reopening a watch that failed or closed without an event.
pub const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Consecutive watch failures after which a command fails.
pub const RECONNECT_ATTEMPTS: u32 = 10;

/// A watch that is idle for this long is reopened. Servers send a bookmark every minute.
pub const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(150);
