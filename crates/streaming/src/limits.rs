//! Every bound of this crate, as named constants (listed in docs/limits.md).
//!
//! In: nothing. Out: constants. Never: a value that a client decides.

use std::time::Duration;

/// Chunks of one direction of one stream that wait for their reader. When they are used up the whole connection is read no further.
pub const STREAM_CHUNKS_QUEUED: usize = 4;
/// Chunks and control frames of all streams that wait for being written to one connection.
pub const WRITES_QUEUED: usize = 16;
/// Bytes read from a connection or a process at once.
pub const READ_BYTES: usize = 32 * 1024;
/// Largest WebSocket message of a client, in bytes (upstream's). kubectl sends 32 KiB, scripts in Python a whole archive.
pub const MAX_MESSAGE_BYTES: usize = 32 * 1024 * 1024;
/// How often a client whose input has to wait hears that the connection lives. Its pings lie behind that input, and kubectl gives up after
/// 31 seconds without an answer.
pub const PONG_PERIOD: Duration = Duration::from_secs(5);
/// How often something is written to a SPDY client whose input has to wait: only that tells whether it has gone. Seldom, because the kernel
/// of one that has then throws away the rest of its input.
pub const STALLED_INPUT_PERIOD: Duration = Duration::from_secs(600);
/// Largest SPDY control frame, in bytes.
pub const MAX_CONTROL_FRAME_BYTES: usize = 64 * 1024;
/// Largest header block of a SPDY stream after decompression, in bytes. Each open stream keeps its own.
pub const MAX_HEADER_BLOCK_BYTES: usize = 4 * 1024;
/// Headers in one block; clients send three.
pub const MAX_HEADERS: usize = 16;
/// Streams open at once on one SPDY connection: two per forwarded connection.
pub const MAX_SPDY_STREAMS: usize = 2000;
/// Ports of one WebSocket port-forward.
pub const MAX_PORTS: usize = 128;
/// How long a client may take to open all streams of its command (the kubelet's).
pub const STREAM_CREATION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the peer may take to read what is on its way at the end, and to close its side, before the connection is dropped. That may be
/// megabytes for a slow pipe.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(1800);
/// How long the answer of a forwarded port may go on after its client has ended.
pub const CLOSE_GRACE: Duration = Duration::from_secs(10);
/// What lies at least between a command's last output, or else the beginning of its WebSocket, and its last word. Python's client reads all
/// that has come at once, and then hands out no line of a connection that has ended. kubectl can lose what comes before it has made its
/// streams.
pub const LAST_WORD_PAUSE: Duration = Duration::from_millis(40);
/// Bytes between the WebSocket and the SPDY layer of a tunnelled connection.
pub const TUNNEL_BYTES: usize = 64 * 1024;
