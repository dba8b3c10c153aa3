//! Connects to TCP ports inside a sandbox.
//!
//! A short-lived thread enters the network namespace only to create the socket. The connection is
//! then made asynchronously.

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

use crate::{
    Duplex, Error,
    account::{self, PodAccount},
    error::Context as _,
    linux::{namespaces::PinnedNamespaces, sandbox},
};

/// The timeout per address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to the sandbox's loopback, falling back to the Pod IP.
///
/// # Errors
///
/// Fails if the sandbox does not exist or no address accepts the connection.
pub async fn connect(directory: &Path, id: &str, port: u16) -> Result<Box<dyn Duplex>, Error> {
    let directory = directory.to_owned();
    let id = id.to_owned();
    let lookup = crate::linux::run_blocking(move || {
        let record = sandbox::read_record(&directory)?.ok_or(Error::NotFound(id))?;
        Ok((
            record
                .spec
                .own_network
                .then(|| PinnedNamespaces::from_spec(&directory, &record.spec).network_path()),
            record.address,
            record.spec.account,
        ))
    });
    let (netns_path, address, account) = lookup.await?;
    connect_in(netns_path, address, port, account).await
}

/// Like [`connect`], given the network namespace's path, or `None` for the host network. The socket
/// belongs to `account`, because firewalls and local servers can trust those of root.
///
/// # Errors
///
/// Fails if the namespace cannot be entered or no address accepts the connection.
pub async fn connect_in(
    netns_path: Option<PathBuf>,
    pod_ip: Option<Ipv4Addr>,
    port: u16,
    account: Option<PodAccount>,
) -> Result<Box<dyn Duplex>, Error> {
    let addresses = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)]
        .into_iter()
        .chain(pod_ip.map(IpAddr::V4));
    let mut first_error = None;
    for address in addresses {
        let netns_path = netns_path.clone();
        let account = account.clone();
        // Use a dedicated thread, because a pool thread would stay in the namespace.
        let create = move || {
            crate::namespace_scope::run_in_thread(|| create_socket(netns_path, address, account))
                .context(|| "enter the Pod's network".into())?
        };
        let connected = match crate::linux::run_blocking(create).await? {
            Ok(socket) => timeout(CONNECT_TIMEOUT, socket.connect((address, port).into()))
                .await
                .unwrap_or_else(|elapsed| Err(elapsed.into())),
            Err(error) => Err(error),
        };
        match connected {
            Ok(stream) => {
                let _ = stream.set_nodelay(true);
                return Ok(Box::new(stream));
            }
            // The error for 127.0.0.1 is the most relevant.
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))
        .context(|| format!("connect to port {port} in the Pod"))
}

/// Enters the namespace and creates a socket, which stays bound to it. The inner error means that
/// the address family is unsupported.
fn create_socket(
    netns_path: Option<PathBuf>,
    address: IpAddr,
    account: Option<PodAccount>,
) -> Result<io::Result<TcpSocket>, Error> {
    if let Some(path) = netns_path {
        let namespace = File::open(&path).context(|| format!("open {}", path.display()))?;
        setns(namespace.as_fd(), CloneFlags::CLONE_NEWNET)
            .context(|| "join the Pod's network".into())?;
    }
    let create = if address.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 };
    account::run_as(account.as_ref(), create).context(|| "change to the Pod's account".into())
}
