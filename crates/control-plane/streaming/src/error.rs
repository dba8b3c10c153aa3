//! Errors of streaming sessions.

use crate::{
    limits::{MAX_PORTS, STREAM_CREATION_TIMEOUT},
    negotiation::Protocol,
};

/// A failure to open an exec, attach or port-forward session.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The protocol was negotiated for port forwarding.
    #[error("{0:?} is not an exec or attach protocol")]
    NotACommandProtocol(Protocol),
    /// The protocol was negotiated for exec or attach.
    #[error("{0:?} is not a port-forward protocol")]
    NotAPortProtocol(Protocol),
    /// The client took longer than [`STREAM_CREATION_TIMEOUT`].
    #[error("the client did not open its streams within {} s", STREAM_CREATION_TIMEOUT.as_secs())]
    Timeout,
    /// The client closed the connection during setup.
    #[error("the client disconnected before opening its streams")]
    Disconnected,
    /// A stream has an unknown or duplicate type.
    #[error("the client opened an unknown or duplicate stream {0:?}")]
    UnexpectedStream(String),
    /// The client did not open the stream that carries the exit status.
    #[error("no error stream")]
    MissingErrorStream,
    /// The request names no port.
    #[error("query parameter \"ports\" is required")]
    MissingPorts,
    /// The request names more than [`MAX_PORTS`] ports.
    #[error("at most {MAX_PORTS} ports can be forwarded over one connection, not {0}")]
    TooManyPorts(usize),
    /// The request names port 0.
    #[error("port 0 cannot be forwarded")]
    ZeroPort,
}

/// The reason why a remote command has no exit code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExitError {
    /// The connection closed before a status arrived.
    #[error("the connection closed before the command finished")]
    Disconnected,
    /// The server reported a failure with this message.
    #[error("{0}")]
    Remote(String),
}
