//! Connections to ports inside a sandbox.
//!
//! In: a sandbox's record and a port. Out: a connected socket. Never: changes a namespace of the agent: a thread of its own enters and
//! ends; keeps a thread while the Pod does not answer.

use std::{
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::AsFd,
    path::{Path, PathBuf},
    time::Duration,
};

use nix::sched::{CloneFlags, setns};
use tokio::{net::TcpSocket, time::timeout};

use super::namespaces::Pins;
use crate::{Duplex, Error, error::Context as _, linux::sandbox};

/// How long one address may take to answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to the sandbox's loopback, or else to the Pod's own address.
pub async fn connect(directory: &Path, id: &str, port: u16) -> Result<Box<dyn Duplex>, Error> {
    let (directory, id) = (directory.to_owned(), id.to_owned());
    let found = crate::linux::blocking(move || {
        let record = sandbox::record(&directory)?.ok_or(Error::NotFound(id))?;
        Ok((record.spec.own_network.then(|| Pins::of(&directory, &record.spec).network()), record.address))
    });
    let (network, address) = found.await?;
    within(network, address, port).await
}

/// The same where the Pod's network namespace is behind that file; `None`: it has the machine's.
pub async fn within(network: Option<PathBuf>, own: Option<Ipv4Addr>, port: u16) -> Result<Box<dyn Duplex>, Error> {
    let addresses = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)].into_iter().chain(own.map(IpAddr::V4));
    let mut refused = None;
    for address in addresses {
        let network = network.clone();
        // The namespace of a thread of the pool would be that of the next caller too.
        let made = move || crate::namespace_scope::one_way(|| socket(network, address)).context(|| "enter the Pod's network".into())?;
        let connected = match crate::linux::blocking(made).await? {
            Ok(socket) => timeout(CONNECT_TIMEOUT, socket.connect((address, port).into())).await.unwrap_or_else(|late| Err(late.into())),
            Err(error) => Err(error),
        };
        match connected {
            Ok(stream) => {
                let _ = stream.set_nodelay(true);
                return Ok(Box::new(stream));
            }
            // The first address is the one that people mean.
            Err(error) => refused = refused.or(Some(error)),
        }
    }
    Err(refused.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into())).context(|| format!("connect to port {port} in the Pod"))
}

/// It stays in the network in which it was made. The inner error: there is no such family.
fn socket(network: Option<PathBuf>, address: IpAddr) -> Result<io::Result<TcpSocket>, Error> {
    if let Some(path) = network {
        let namespace = File::open(&path).context(|| format!("open {}", path.display()))?;
        setns(namespace.as_fd(), CloneFlags::CLONE_NEWNET).context(|| "join the Pod's network".into())?;
    }
    Ok(if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() })
}
