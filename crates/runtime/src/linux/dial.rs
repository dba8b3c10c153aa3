//! Connections to ports inside a sandbox.
//!
//! In: a sandbox's record and a port. Out: a connected socket. Never: changes a namespace of the agent: a thread of its own enters and
//! ends.

use std::{
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream},
    os::fd::AsFd,
    path::{Path, PathBuf},
    time::Duration,
};

use nix::sched::{CloneFlags, setns};

use super::{namespaces::Pins, sandbox};
use crate::{Duplex, Error, error::Context as _};

/// How long one address may take to answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to the sandbox's loopback, or else to the Pod's own address.
pub async fn connect(directory: &Path, id: &str, port: u16) -> Result<Box<dyn Duplex>, Error> {
    let (directory, id) = (directory.to_owned(), id.to_owned());
    let found = super::blocking(move || {
        let record = sandbox::record(&directory)?.ok_or(Error::NotFound(id))?;
        Ok((record.spec.own_network.then(|| Pins::of(&directory, &record.spec).network()), record.address))
    });
    let (network, address) = found.await?;
    within(network, address, port).await
}

/// The same where the Pod's network namespace is behind that file; `None`: it has the machine's.
pub async fn within(network: Option<PathBuf>, own: Option<Ipv4Addr>, port: u16) -> Result<Box<dyn Duplex>, Error> {
    let stream = super::blocking(move || {
        let mut addresses = vec![IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
        addresses.extend(own.map(IpAddr::V4));
        // The namespace of a thread of the pool would be that of the next caller too.
        crate::excursion::one_way(|| inside(network, &addresses, port)).context(|| "connect from the Pod's network".into())?
    })
    .await?;
    let step = || "prepare a connection".into();
    stream.set_nonblocking(true).context(step)?;
    let stream = tokio::net::TcpStream::from_std(stream).context(step)?;
    let _ = stream.set_nodelay(true);
    Ok(Box::new(stream))
}

fn inside(network: Option<PathBuf>, addresses: &[IpAddr], port: u16) -> Result<TcpStream, Error> {
    if let Some(path) = network {
        let namespace = File::open(&path).context(|| format!("open {}", path.display()))?;
        setns(namespace.as_fd(), CloneFlags::CLONE_NEWNET).context(|| "join the Pod's network".into())?;
    }
    let mut refused = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for (index, address) in addresses.iter().enumerate() {
        match TcpStream::connect_timeout(&SocketAddr::new(*address, port), CONNECT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            // The first address is the one that people mean.
            Err(error) if index == 0 => refused = error,
            Err(_) => {}
        }
    }
    Err(refused).context(|| format!("connect to port {port} in the Pod"))
}
