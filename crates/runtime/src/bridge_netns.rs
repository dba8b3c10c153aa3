//! Sockets that Pods reach, or that reach Pods. Without root the Pods' bridge lies in a network namespace of its own, apart from the
//! machine's.
//!
//! In: the namespace, told once when the process starts; addresses. Out: sockets made where they work. Never: a thread that stays in the
//! other namespace.
//!
//! As root there is one side only, and everything here is what it is anywhere else.

use std::{
    fs::File,
    io,
    net::{IpAddr, SocketAddr},
    os::fd::AsFd,
    sync::{OnceLock, PoisonError, RwLock},
};

use nix::sched::{CloneFlags, setns};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

use crate::{forwarding::AddressRange, listener, namespace_scope};

struct Side {
    namespace: File,
    /// The Pods' addresses, once they are chosen.
    pods: RwLock<Option<AddressRange>>,
}

static OTHER: OnceLock<Side> = OnceLock::new();

/// From now on Pods are behind this network namespace.
pub(crate) fn is_behind(namespace: File) {
    // A process moves once.
    let _ = OTHER.set(Side { namespace, pods: RwLock::default() });
}

/// Whether the Pods' bridge is in another network namespace than this process.
pub(crate) fn is_apart() -> bool {
    OTHER.get().is_some()
}

/// Pods have addresses of this range.
pub(crate) fn has(pods: AddressRange) {
    if let Some(side) = OTHER.get() {
        *side.pods.write().unwrap_or_else(PoisonError::into_inner) = Some(pods);
    }
}

/// Does something where the bridge is. Blocks.
pub(crate) fn on<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    match OTHER.get() {
        Some(side) => within(&side.namespace, work),
        None => work(),
    }
}

/// Does something in the network namespace behind this file. Blocks.
pub(crate) fn within<T: Send>(namespace: &File, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    namespace_scope::make(&["net"], || {
        setns(namespace.as_fd(), CloneFlags::CLONE_NEWNET)?;
        work()
    })?
}

/// Listens on an address of the bridge.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::from_std(on(|| listener::bind_std(address))?)
}

/// Takes datagrams for an address of the bridge.
pub async fn receive(address: SocketAddr) -> io::Result<UdpSocket> {
    if !is_apart() {
        return UdpSocket::bind(address).await;
    }
    let socket = on(|| std::net::UdpSocket::bind(address))?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// Connects to a Pod, or to anybody else: `host:port`.
pub async fn connect(authority: &str) -> io::Result<TcpStream> {
    let pods = OTHER.get().and_then(|side| *side.pods.read().unwrap_or_else(PoisonError::into_inner));
    let (Some(pods), Ok(address)) = (pods, authority.parse::<SocketAddr>()) else { return TcpStream::connect(authority).await };
    if !matches!(address.ip(), IpAddr::V4(ip) if pods.contains(ip)) {
        return TcpStream::connect(address).await;
    }
    // Only the socket is made there: a Pod that does not answer keeps no thread.
    let socket = tokio::task::spawn_blocking(|| on(TcpSocket::new_v4)).await.map_err(io::Error::other)??;
    socket.connect(address).await
}
