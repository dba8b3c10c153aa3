//! Types for exec, attach and port-forward sessions.

use std::{future::Future, pin::Pin};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::Error;

/// A command to run in a container, with the container's user, environment and working directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecSpec {
    pub args: Vec<String>,
    /// Whether to connect stdin instead of `/dev/null`. With `tty`, stdin is always the terminal.
    pub stdin: bool,
    /// Allocates a terminal, which merges stdout and stderr.
    pub tty: bool,
    /// Kills the process group when `Process::exit` is dropped or the caller dies.
    #[serde(rename = "ends_with_caller")]
    pub kill_on_drop: bool,
}

/// A process's input stream.
pub type Input = Box<dyn AsyncWrite + Send + Unpin>;
/// A process's output stream.
pub type Output = Box<dyn AsyncRead + Send + Unpin>;

/// A running process. Dropping it closes its streams and hangs up its terminal, but kills it only
/// with [`ExecSpec::kill_on_drop`].
pub struct Process {
    pub stdin: Option<Input>,
    pub stdout: Option<Output>,
    /// None with a terminal.
    pub stderr: Option<Output>,
    pub terminal: Option<Box<dyn Terminal>>,
    /// Resolves with the exit code (128+n when killed by signal n).
    pub exit: Pin<Box<dyn Future<Output = Result<i32, Error>> + Send>>,
}

/// A process's terminal.
pub trait Terminal: Send + Sync {
    /// Resizes the terminal, which sends SIGWINCH.
    fn resize(&self, columns: u16, rows: u16) -> Result<(), Error>;
}

/// A connection into a sandbox.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}
