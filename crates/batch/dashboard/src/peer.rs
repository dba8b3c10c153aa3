//! Identifies the user at the other end of a loopback connection.

use std::net::SocketAddr;

use procfs::net::TcpState;

/// The kernel lists sockets a page at a time, and can skip one while others are closed.
const LOOKUP_ATTEMPTS: usize = 3;

/// Returns whether this process's user owns the socket that connects `client` to `server`.
pub fn is_same_user(client: SocketAddr, server: SocketAddr) -> bool {
    let owner = (0..LOOKUP_ATTEMPTS).find_map(|_| find_owner(client, server));
    owner == Some(nix::unistd::geteuid().as_raw())
}

fn find_owner(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let socket = procfs::net::tcp().ok()?.into_iter().find(|socket| {
        // Sockets in other states may have lost their owner, and are then listed as root's.
        socket.state == TcpState::Established
            && (socket.local_address, socket.remote_address) == (client, server)
    })?;
    Some(socket.uid)
}
