//! Names and addresses that identify this host and this process.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use anyhow::Context;
use piecework_batch_api::team::AccountId;
use piecework_client::clock::{Clock, SystemClock};

/// Returns the account that runs this process on the host, unless that is root.
pub fn find_rootless_account() -> Option<AccountId> {
    let uid = piecework_runtime::linux::rootless_session::read_host_uid();
    if uid == 0 {
        return None;
    }
    let user = nix::unistd::User::from_uid(uid.into()).ok().flatten();
    Some(AccountId { name: user.map_or_else(|| uid.to_string(), |user| user.name), uid })
}

/// Returns the hostname, sanitized to be a valid Node name and label value.
pub fn default_node_name() -> String {
    let host = rustix::system::uname().nodename().to_str().unwrap_or_default().to_owned();
    let name: String = host
        .to_ascii_lowercase()
        .chars()
        .take(piecework_api::names::MAX_LABEL_BYTES)
        .map(|c| if c.is_ascii_alphanumeric() || c == '-' || c == '.' { c } else { '-' })
        .collect();
    let name = name.trim_matches(|c: char| !c.is_ascii_alphanumeric());
    if name.is_empty() { "localhost".into() } else { name.into() }
}

/// Returns an ID that is unique across hosts, processes and reboots.
pub fn generate_process_identity() -> String {
    let time = SystemClock.now().as_nanosecond();
    format!("{}_{}-{time:x}", default_node_name(), std::process::id())
}

/// Returns the node address to advertise for a server that listens on `listen_ip`.
pub fn detect_node_address(listen_ip: IpAddr) -> IpAddr {
    // A documentation address, which selects the default route. No packet is sent.
    const EXTERNAL: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    match listen_ip.is_unspecified() {
        false => listen_ip,
        true => find_source_address(EXTERNAL).unwrap_or(Ipv4Addr::LOCALHOST.into()),
    }
}

/// Returns the local address that the kernel would use to reach `destination`, without sending a
/// packet.
///
/// # Errors
///
/// Fails if there is no route.
pub fn find_source_address(destination: IpAddr) -> anyhow::Result<IpAddr> {
    const ANY_PORT: u16 = 9;
    let local = if destination.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let find = || {
        let socket = UdpSocket::bind(local)?;
        socket.connect((destination, ANY_PORT))?;
        socket.local_addr()
    };
    let address = find().with_context(|| {
        format!(
            "failed to find a local address with a route to {destination}; set one with --node-ip"
        )
    })?;
    Ok(address.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_address_for_loopback_is_loopback() {
        assert!(find_source_address("127.0.0.1".parse().unwrap()).unwrap().is_loopback());
    }
}
