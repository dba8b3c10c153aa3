//! Decides which hosts are reached without a proxy. Names are never resolved.

use std::net::{IpAddr, UdpSocket};

use ipnet::IpNet;
use url::Url;

/// Returns whether `target` is on loopback or among `exceptions`, the value of `NO_PROXY`.
pub fn is_direct(target: &Url, exceptions: &str) -> bool {
    let host = target.host_str().unwrap_or_default();
    let exceptions = exceptions.to_ascii_lowercase();
    let mut entries = exceptions.split(',').flat_map(str::split_whitespace).chain(["localhost"]);
    parse_ip(host).is_some_and(|ip| ip.is_loopback() || ip.is_unspecified())
        || entries.any(|entry| matches_entry(entry, host, target.port_or_known_default()))
}

/// Returns whether the host of `target` is one of this machine's IP addresses.
pub fn is_own_address(target: &Url) -> bool {
    target.host_str().and_then(parse_ip).is_some_and(|ip| {
        // `ip_nonlocal_bind` allows binding any address, but not connecting from it.
        UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect(socket.local_addr()?)).is_ok()
    })
}

fn matches_entry(entry: &str, host: &str, port: Option<u16>) -> bool {
    let ip = parse_ip(host);
    if entry == "*" {
        return true;
    }
    if let Ok(network) = entry.parse::<IpNet>() {
        return ip.is_some_and(|ip| network.contains(&ip));
    }
    let name = match entry.rsplit_once(':').filter(|_| parse_ip(entry).is_none()) {
        Some((name, number)) if number.parse::<u16>().ok() == port => name,
        Some(_) => return false,
        None => entry,
    };
    if ip.is_some() {
        return parse_ip(name) == ip;
    }
    match name.strip_prefix("*.").or_else(|| name.strip_prefix('.')) {
        Some(domain) => host.ends_with(&format!(".{domain}")),
        None => host == name || host.ends_with(&format!(".{name}")),
    }
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    bare.parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_matches_ports_wildcards_and_addresses() {
        for (exceptions, direct, proxied) in [
            ("", "localhost a.localhost 127.0.0.2:1 [::1]", "notlocalhost 192.0.2.7"),
            ("*", "a.test 192.0.2.7 [fd00::1]", ""),
            (" b.test, ,A.Test,", "a.test r.a.test:5000 b.test", "aa.test a.test.c"),
            ("*.a.test,.b.test", "r.a.test r.s.b.test", "a.test b.test"),
            ("a.test:5000,b.test:443", "a.test:5000 r.a.test:5000 b.test", "a.test b.test:1"),
            ("192.0.2.7:5000,2.8", "192.0.2.7:5000", "192.0.2.7 192.0.2.8:5000"),
            ("192.0.2.1/24,fd00::/8", "192.0.2.7:1 [fd00::1]", "192.0.3.7 a.test"),
            ("fd00::1,[fd00::2]:5000", "[fd00::1]:7 [fd00::2]:5000", "[fd00::2]"),
        ] {
            for (hosts, expected) in [(direct, true), (proxied, false)] {
                for host in hosts.split_whitespace() {
                    let url = Url::parse(&format!("https://{host}")).unwrap();
                    assert_eq!(is_direct(&url, exceptions), expected, "{exceptions}: {host}");
                }
            }
        }
    }
}
