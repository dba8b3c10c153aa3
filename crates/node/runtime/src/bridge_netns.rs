//! Creates sockets in the network namespace of the Pod bridge.
//!
//! In rootless mode the bridge has its own namespace, registered once at startup. Threads enter it
//! only temporarily. As root, these functions create ordinary sockets.

use std::{
    fs::File,
    io,
    net::{IpAddr, SocketAddr},
    os::fd::AsFd,
    sync::OnceLock,
};

use nix::sched::{CloneFlags, setns};
use parking_lot::RwLock;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

use crate::{forwarding::AddressRange, listener, namespace_scope};

struct BridgeNamespace {
    namespace: File,
    /// The Pod address range, once known.
    pod_range: RwLock<Option<AddressRange>>,
}

static BRIDGE: OnceLock<BridgeNamespace> = OnceLock::new();

/// Registers the network namespace that contains the bridge.
pub(crate) fn set_namespace(namespace: File) {
    // This happens once per process.
    let _ = BRIDGE.set(BridgeNamespace { namespace, pod_range: RwLock::default() });
}

/// Returns whether the Pods' bridge is in another network namespace than this process.
pub(crate) fn is_separate() -> bool {
    BRIDGE.get().is_some()
}

/// Sets the range of Pod addresses.
pub(crate) fn set_pod_range(pod_range: AddressRange) {
    if let Some(bridge) = BRIDGE.get() {
        *bridge.pod_range.write() = Some(pod_range);
    }
}

/// Runs `work` in the bridge's network namespace. Blocks.
pub(crate) fn run<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let Some(bridge) = BRIDGE.get() else { return work() };
    namespace_scope::run(&["net"], || {
        setns(bridge.namespace.as_fd(), CloneFlags::CLONE_NEWNET)?;
        work()
    })?
}

/// Binds a TCP listener to a bridge address.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::from_std(run(|| listener::bind_std(address))?)
}

/// Binds a UDP socket to a bridge address.
pub async fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    if !is_separate() {
        return UdpSocket::bind(address).await;
    }
    let socket = run(|| std::net::UdpSocket::bind(address))?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// Connects to `host:port`, from the bridge's namespace if the host is a Pod IP.
pub async fn connect(authority: &str) -> io::Result<TcpStream> {
    let pod_range = BRIDGE.get().and_then(|bridge| *bridge.pod_range.read());
    let (Some(pod_range), Ok(address)) = (pod_range, authority.parse::<SocketAddr>()) else {
        return TcpStream::connect(authority).await;
    };
    if !matches!(address.ip(), IpAddr::V4(ip) if pod_range.contains(ip)) {
        return TcpStream::connect(address).await;
    }
    // Only create the socket in the namespace, so an unresponsive Pod does not tie up a thread.
    let socket = tokio::task::spawn_blocking(|| run(TcpSocket::new_v4))
        .await
        .map_err(io::Error::other)??;
    socket.connect(address).await
}
