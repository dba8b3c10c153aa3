//! Adapts the host's `resolv.conf` for Pods by removing nameservers that they cannot reach.

use std::{fs, net::IpAddr};

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// Lists the upstream servers of systemd-resolved.
const SYSTEMD_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";

/// Returns the `resolv.conf` for a Pod with its own network or the host's. Blocks briefly.
pub fn read_host_resolv_conf(own_network: bool) -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    if own_network {
        remove_loopback_servers(&read(RESOLV_CONF), &read(SYSTEMD_RESOLV_CONF))
    } else {
        read(RESOLV_CONF)
    }
}

/// Returns the address on a `nameserver` line, ignoring trailing text. See resolv.conf(5).
pub fn parse_nameserver(line: &str) -> Option<&str> {
    line.trim().strip_prefix("nameserver")?.split(['#', ';']).next()?.split_whitespace().next()
}

/// Removes loopback nameservers, which other network namespaces cannot reach. Uses `fallback` if
/// none remain.
fn remove_loopback_servers(host: &str, fallback: &str) -> String {
    let is_loopback = |line: &&str| {
        parse_nameserver(line).is_some_and(|server| {
            server.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        })
    };
    let has_server = |text: &str| {
        text.lines().any(|line| parse_nameserver(line).is_some() && !is_loopback(&line))
    };
    let source = if has_server(host) || !has_server(fallback) { host } else { fallback };
    source.lines().filter(|line| !is_loopback(line)).map(|line| format!("{line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_loopback_nameservers() {
        let rows = [
            (
                "nameserver 192.0.2.1\nsearch x\n",
                "nameserver 192.0.2.9\n",
                "nameserver 192.0.2.1\nsearch x\n",
            ),
            (
                "nameserver 127.0.0.53\nsearch x\n",
                "nameserver 192.0.2.9\n",
                "nameserver 192.0.2.9\n",
            ),
            ("nameserver 127.0.0.1\nnameserver 192.0.2.1\n", "", "nameserver 192.0.2.1\n"),
            (" nameserver ::1\n", "", ""),
            ("nameserver 127.0.0.1 # local\n", "nameserver 192.0.2.9\n", "nameserver 192.0.2.9\n"),
            ("", "", ""),
        ];
        for (host, fallback, expected) in rows {
            assert_eq!(remove_loopback_servers(host, fallback), expected);
        }
    }
}
