//! Timeouts and limits for joining a cluster.

use std::time::Duration;

/// Initial delay before retrying an unreachable server.
pub const RETRY_BASE: Duration = Duration::from_millis(500);
/// Maximum delay between retries.
pub const RETRY_CAP: Duration = Duration::from_secs(10);
/// Timeout for connecting to the API server.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for response headers, and for each body chunk of a non-watch request.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Idle time before the first TCP keepalive probe.
pub const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
/// Interval between TCP keepalive probes.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// Unanswered keepalive probes before the connection is dropped.
pub const KEEPALIVE_RETRIES: u32 = 3;
/// How long sent data may remain unacknowledged before the connection is dropped.
pub const TCP_USER_TIMEOUT: Duration = Duration::from_secs(12);
/// Idle time before an HTTP/2 ping, which unlike a TCP probe passes through proxies. Longer than
/// the default interval of heartbeats, so that a healthy connection needs none.
pub const PING_IDLE: Duration = Duration::from_secs(15);
/// Concurrent requests on the HTTP/2 connection, besides open watches. Servers should allow at
/// least 100 streams (RFC 9113).
pub const MAX_MULTIPLEXED_REQUESTS: usize = 80;
/// The largest request body on the HTTP/2 connection. All of them together fit into the 1 MiB that
/// the server buffers for a connection.
pub const MAX_MULTIPLEXED_BODY_BYTES: u64 = 12 << 10;
/// How much of a response the server may send before it is read.
pub const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Covers every stream, so that unread watches cannot block other responses.
pub const CONNECTION_WINDOW_BYTES: u32 = 256 * STREAM_WINDOW_BYTES;
/// How long idle HTTP/1 connections stay in the pool.
pub const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout in seconds of each watch on a CertificateSigningRequest.
pub const REQUEST_WATCH_SECONDS: u32 = 240;
/// Percentage of a certificate's lifetime after which it is renewed. Upstream picks 70 to 90 at
/// random.
pub const RENEWAL_PERCENT: i64 = 80;
/// Maximum interval between expiry checks, in case the clock is adjusted.
pub const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
