//! Why a node agent does not run.
//!
//! In: what the machine says when the agent starts, or its Node later. Out: one line.
//! Never: an error of a single Pod (its status tells that).

use std::{io, net::SocketAddr, path::PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("create {}: {source}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    #[error("listen on {place} for the API server's calls: {source} (choose with --node-ip and --port)")]
    Listen { place: SocketAddr, source: io::Error },
    #[error(
        "another agent has become node {0} while this one was silent, so its containers here were ended: give one of them another --node-name"
    )]
    Superseded(String),
    #[error("cannot read the record of containers: {0}")]
    Containers(#[from] piecework_runtime::Error),
}
