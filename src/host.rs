//! Names and addresses that identify this host and this process.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use anyhow::Context;
use piecework_client::clock::{Clock, SystemClock};

/// The machine's name as a Node name: lower case, and only what a DNS subdomain and a label's value may hold.
pub fn node_name() -> String {
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok()).unwrap_or_default();
    let name: String = host
        .to_ascii_lowercase()
        .chars()
        .take(piecework_api::names::LABEL_BYTES)
        .map(|c| if c.is_ascii_alphanumeric() || c == '-' || c == '.' { c } else { '-' })
        .collect();
    let name = name.trim_matches(|c: char| !c.is_ascii_alphanumeric());
    if name.is_empty() { "localhost".into() } else { name.into() }
}

/// This process and no other one, also none of an earlier life of this machine.
pub fn process_identity() -> String {
    let time = SystemClock.now().as_nanosecond();
    format!("{}_{}-{time:x}", node_name(), std::process::id())
}

/// The address by which other machines reach a server's node, by what it listens on.
pub fn node_address(listened: IpAddr) -> IpAddr {
    // Of the documentation's networks: the way there is the way out, and nothing is sent.
    const OUTSIDE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    match listened.is_unspecified() {
        false => listened,
        true => address_towards(OUTSIDE).unwrap_or(Ipv4Addr::LOCALHOST.into()),
    }
}

/// This machine's own address on the way to another: nothing is sent.
pub fn address_towards(other: IpAddr) -> anyhow::Result<IpAddr> {
    const ANY_PORT: u16 = 9;
    let local = if other.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let find = || {
        let socket = UdpSocket::bind(local)?;
        socket.connect((other, ANY_PORT))?;
        socket.local_addr()
    };
    let found = find().with_context(|| format!("find this machine's address on the way to {other}: name it with --node-ip"))?;
    Ok(found.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_towards_this_machine_is_its_own() {
        assert!(address_towards("127.0.0.1".parse().unwrap()).unwrap().is_loopback());
    }
}
