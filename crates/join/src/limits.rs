//! Every delay and bound of joining, as named constants (listed in docs/limits.md).
//!
//! In: nothing. Out: constants. Never: a value that an option decides.

use std::time::Duration;

/// First delay before a server that did not answer is asked again.
pub const RETRY_BASE: Duration = Duration::from_millis(500);
/// Longest such delay.
pub const RETRY_CAP: Duration = Duration::from_secs(10);
/// How long a connection to the API server may take.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the API server may take to begin its answer, or pause in one that is no watch's.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// After so much silence of a connection its other end is asked whether it is there.
pub const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
/// How often that is asked.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// How often in vain before the connection is given up.
pub const KEEPALIVE_RETRIES: u32 = 3;
/// What was sent and is not acknowledged for so long ends the connection: a cut network is noticed by the next one.
pub const UNACKNOWLEDGED: Duration = Duration::from_secs(12);
/// Unused connections are kept for so long.
pub const POOL_IDLE: Duration = Duration::from_secs(60);
/// Most seconds that a watch for one's own request takes before it is asked for anew.
pub const REQUEST_WATCH_SECONDS: u32 = 240;
/// Percent of a certificate's time after which it is renewed (upstream: 70 to 90, by chance).
pub const RENEWAL_PERCENT: i64 = 80;
/// A certificate is looked at again after at most so long, as clocks may be set.
pub const LOOK_AGAIN: Duration = Duration::from_secs(3600);
