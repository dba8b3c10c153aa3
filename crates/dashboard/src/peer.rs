//! Identifies the user at the other end of a loopback connection.

use std::net::SocketAddr;

/// The kernel lists sockets a page at a time, and can skip one while others are closed.
const LOOKUP_ATTEMPTS: usize = 3;
/// Sockets in other states may have lost their owner, and are then listed as root's.
const ESTABLISHED: &str = "01";

/// Returns whether this process's user owns the socket that connects `client` to `server`.
pub fn is_same_user(client: SocketAddr, server: SocketAddr) -> bool {
    let owner = (0..LOOKUP_ATTEMPTS).find_map(|_| find_owner(client, server));
    owner == Some(nix::unistd::geteuid().as_raw())
}

fn find_owner(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let (client, server) = (format_address(client)?, format_address(server)?);
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    table.lines().find_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
        [_, local, remote, ESTABLISHED, _, _, _, uid, ..]
            if local == client && remote == server =>
        {
            uid.parse().ok()
        }
        _ => None,
    })
}

fn format_address(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()))
}
