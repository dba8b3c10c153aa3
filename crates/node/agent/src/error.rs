//! Fatal errors of the node agent. Errors that affect one Pod are reported in its status instead.

use std::{io, net::SocketAddr, path::PathBuf};

/// An error that stops the node agent or prevents it from starting.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to create {}: {source}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error(
        "failed to listen on {listen_address} for API server requests: {source} (set the address \
         with --node-ip and --port)"
    )]
    Listen { listen_address: SocketAddr, source: io::Error },
    #[error(
        "another agent registered as node {0} while this one was unreachable, so the local \
         containers were stopped; give one of the agents a different --node-name"
    )]
    Superseded(String),
    #[error(
        "failed to read the device record {}: {source}; stop the Pods that use devices and remove \
         the file",
        path.display()
    )]
    DeviceRecord { path: PathBuf, source: io::Error },
    #[error("failed to read container state: {0}")]
    Containers(#[from] piecework_runtime::Error),
}
