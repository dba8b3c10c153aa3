//! Buffer sizes and timeouts.

use std::time::Duration;

/// The number of incoming chunks buffered per stream. A full queue pauses reading from the whole
/// connection.
pub const STREAM_QUEUE_CAPACITY: usize = 4;
/// The number of outgoing chunks and control frames buffered per connection.
pub const WRITE_QUEUE_CAPACITY: usize = 16;
/// Bytes read from a connection or a process at once.
pub const READ_BYTES: usize = 32 * 1024;
/// The maximum size of a client's WebSocket message, as upstream. kubectl sends 32 KiB, but Python
/// scripts may send an entire archive.
pub const MAX_MESSAGE_BYTES: usize = 32 * 1024 * 1024;
/// The interval of unsolicited pongs while a client's input is blocked. Its pings are queued behind
/// that input, and kubectl disconnects after 31 seconds without a pong.
pub const PONG_PERIOD: Duration = Duration::from_secs(5);
/// The interval of probe writes while a SPDY client's input is blocked, which is the only way to
/// detect a disconnect. It is long because a probe makes a closed peer discard its unsent input.
pub const STALLED_INPUT_PERIOD: Duration = Duration::from_secs(600);
/// Largest SPDY control frame, in bytes.
pub const MAX_CONTROL_FRAME_BYTES: usize = 64 * 1024;
/// Largest header block of a SPDY stream after decompression, in bytes. Each open stream keeps its
/// own.
pub const MAX_HEADER_BLOCK_BYTES: usize = 4 * 1024;
/// The maximum number of headers per block. Clients send three.
pub const MAX_HEADERS: usize = 16;
/// Streams open at once on one SPDY connection: two per forwarded connection.
pub const MAX_SPDY_STREAMS: usize = 2000;
/// The maximum number of ports per WebSocket port-forward session.
pub const MAX_PORTS: usize = 128;
/// How long a client may take to open all streams of a command, as in the kubelet.
pub const STREAM_CREATION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the peer may take to read the remaining output and close its side. That can be
/// megabytes written to a slow pipe.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(1800);
/// How long a forwarded port may keep responding after the client has closed its side.
pub const CLOSE_GRACE: Duration = Duration::from_secs(10);
/// The minimum delay before the final status, measured from the last output or the start of the
/// WebSocket. It gives clients time to set up their streams and to read buffered output before the
/// connection closes.
pub const FINAL_STATUS_DELAY: Duration = Duration::from_millis(40);
/// The buffer size between the WebSocket and SPDY layers of a tunnelled connection.
pub const TUNNEL_BYTES: usize = 64 * 1024;
