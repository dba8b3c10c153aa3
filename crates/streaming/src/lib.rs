//! Streams of bytes between a client and a container: exec and port-forward over WebSocket and SPDY/3.1 (spec/api.md 4.7).
//!
//! In: an upgraded connection and what was negotiated for it. Out: channels of bytes (standard input, output, terminal sizes, ports), the
//! same whatever protocol carries them.
//! Never: knows Pods or processes; holds more bytes than the named bounds allow when one side does not take them.

pub mod caller;
pub mod command;
pub mod limits;
pub mod negotiation;
pub mod outcome;
pub mod ports;
pub mod spdy;
pub mod stream;
pub mod websocket;

pub use caller::{Call, connect_port};
pub use command::{LastWord, RemoteCommand, Resizes, Streams, TerminalSize};
pub use negotiation::{Agreed, Messages, Protocol, Purpose, Refusal, negotiate};
pub use outcome::Outcome;
pub use ports::{PortConnection, PortForward};
pub use stream::{Connection, Incoming, Outgoing};
pub use websocket::{copy_frames, send_bytes, send_lines};

/// What a connection has to be: both directions, movable into a task.
pub trait Socket: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static {}
impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static> Socket for T {}
