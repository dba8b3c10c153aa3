//! The machine's `resolv.conf`, as a Pod can use it.
//!
//! In: the machine's files. Out: their text. Never: a server that the Pod cannot reach.

use std::{fs, net::IpAddr};

const FILE: &str = "/etc/resolv.conf";
/// systemd-resolved keeps the servers that it asks itself here.
const BEHIND: &str = "/run/systemd/resolve/resolv.conf";

/// For a Pod with a network of its own, or with the machine's. Blocks, shortly.
pub fn of_machine(own_network: bool) -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    if own_network { reachable(&read(FILE), &read(BEHIND)) } else { read(FILE) }
}

/// The server that a line names; what follows it means nothing (resolv.conf(5)).
pub fn server(line: &str) -> Option<&str> {
    line.trim().strip_prefix("nameserver")?.split(['#', ';']).next()?.split_whitespace().next()
}

/// Without servers on the machine's loopback, which another network namespace cannot reach; `behind` is taken if none is left.
fn reachable(host: &str, behind: &str) -> String {
    let loopback = |line: &&str| server(line).is_some_and(|server| server.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()));
    let has_server = |text: &str| text.lines().any(|line| server(line).is_some() && !loopback(&line));
    let source = if has_server(host) || !has_server(behind) { host } else { behind };
    source.lines().filter(|line| !loopback(line)).map(|line| format!("{line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolvers_that_a_pod_can_reach() {
        let rows = [
            ("nameserver 192.0.2.1\nsearch x\n", "nameserver 192.0.2.9\n", "nameserver 192.0.2.1\nsearch x\n"),
            ("nameserver 127.0.0.53\nsearch x\n", "nameserver 192.0.2.9\n", "nameserver 192.0.2.9\n"),
            ("nameserver 127.0.0.1\nnameserver 192.0.2.1\n", "", "nameserver 192.0.2.1\n"),
            (" nameserver ::1\n", "", ""),
            ("nameserver 127.0.0.1 # local\n", "nameserver 192.0.2.9\n", "nameserver 192.0.2.9\n"),
            ("", "", ""),
        ];
        for (host, behind, expected) in rows {
            assert_eq!(reachable(host, behind), expected);
        }
    }
}
