//! The exec, attach and port-forward protocols over WebSocket and SPDY/3.1 (spec/api.md 4.7).
//!
//! [`negotiate`] selects a protocol from the request headers. [`RemoteCommand`] and [`PortForward`]
//! then expose the upgraded connection as byte streams, with buffers bounded by [`limits`].
//!
//! # Modules
//!
//! - [`negotiation`]: HTTP upgrade headers.
//! - [`command`], [`port_forward`]: the server side of a session.
//! - [`client`]: the client side, over SPDY.
//! - [`outcome`]: the exit status of a command.
//! - [`stream`]: protocol-independent streams, carried by [`spdy`] or [`websocket`].
//!
//! # Examples
//!
//! ```
//! use piecework_streaming::{Protocol, SessionKind, negotiate};
//!
//! let request = http::Request::post("/exec")
//!     .header("connection", "Upgrade")
//!     .header("upgrade", "SPDY/3.1")
//!     .header("x-stream-protocol-version", "v4.channel.k8s.io")
//!     .body(())?;
//! let upgrade = negotiate(SessionKind::Command, request.headers()).expect("a supported protocol");
//! assert_eq!(upgrade.protocol, Protocol::SpdyCommand);
//! # Ok::<(), http::Error>(())
//! ```

pub mod client;
pub mod command;
mod error;
pub mod limits;
pub mod negotiation;
pub mod outcome;
pub mod port_forward;
pub mod spdy;
pub mod stream;
pub mod websocket;

pub use client::{CommandClient, connect_port};
pub use command::{RemoteCommand, ResizeReceiver, StatusSender, StreamOptions, TerminalSize};
pub use error::{ExitError, OpenError};
pub use negotiation::{
    MessageFormat, NegotiatedUpgrade, NegotiationError, Protocol, SessionKind, negotiate,
};
pub use outcome::CommandOutcome;
pub use port_forward::{PortConnection, PortForward};
pub use stream::{Connection, Incoming, Outgoing};
pub use websocket::{copy_frames, send_bytes, send_lines};

/// A bidirectional byte stream that can be moved into a task.
pub trait Socket: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static {}
impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static> Socket for T {}
