//! Gives each test ports that no other test uses.

use std::{
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::Range,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
};

/// Below the node ports, and the ports that the kernel assigns to connections and for port 0.
const PORTS: Range<u16> = 11_000..30_000;

/// Returns a port on which nothing listens. No other call returns it until this process exits.
pub fn reserve_port() -> u16 {
    let try_reserve = |port: u16| -> std::io::Result<()> {
        // Like a port, an abstract name is unique within a network namespace.
        let name = SocketAddr::from_abstract_name(format!("piecework-test-port-{port}"))?;
        let reservation = UnixDatagram::bind_addr(&name)?;
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?;
        std::mem::forget(reservation);
        Ok(())
    };
    // Avoids the ports of a test that has just ended, whose clients may still be exiting.
    let offset = std::process::id() as usize * 97 % PORTS.len();
    PORTS.skip(offset).chain(PORTS).find(|port| try_reserve(*port).is_ok()).expect("no free port")
}
