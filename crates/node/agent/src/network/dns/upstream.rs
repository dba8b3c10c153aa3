//! Forwards queries for names outside the cluster to the host's resolvers. Requests and responses
//! pass through unchanged.

use std::{
    io,
    net::{SocketAddr, SocketAddrV6},
};

use piecework_runtime::resolver;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::timeout,
};

use crate::limits::{DNS_UPSTREAM_TIMEOUT, MAX_DNS_UPSTREAMS};

const PORT: u16 = 53;
/// Size of the ID at the start of the header.
const ID_BYTES: usize = 2;
const MAX_MESSAGE_BYTES: usize = 65_535;
/// Offset of the header byte whose low nibble is the response code (RFC 1035, 4.1.1).
const RCODE_OFFSET: usize = 3;
/// SERVFAIL, NOTIMP and REFUSED.
const RETRYABLE_RCODES: [u8; 3] = [2, 4, 5];

/// Parses the first `MAX_DNS_UPSTREAMS` name servers from a `resolv.conf`.
pub fn parse_servers(text: &str) -> Vec<SocketAddr> {
    let parse_server = |name: &str| match name.split_once('%') {
        // A link-local address with a zone.
        Some((address, link)) => {
            let read_interface_index = || {
                std::fs::read_to_string(format!("/sys/class/net/{link}/ifindex"))
                    .ok()?
                    .trim()
                    .parse()
                    .ok()
            };
            let scope = link.parse().ok().or_else(read_interface_index)?;
            Some(SocketAddrV6::new(address.parse().ok()?, PORT, 0, scope).into())
        }
        None => Some(SocketAddr::new(name.parse().ok()?, PORT)),
    };
    text.lines()
        .filter_map(resolver::parse_nameserver)
        .filter_map(parse_server)
        .take(MAX_DNS_UPSTREAMS)
        .collect()
}

/// Tries the servers in order and returns the first usable response, or else the first error
/// response. Failover happens here because Pods know no other server.
pub async fn query(servers: &[SocketAddr], request: &[u8], udp: bool) -> Option<Vec<u8>> {
    let mut first_error = None;
    for server in servers {
        let exchange = async {
            if udp { query_udp(*server, request).await } else { query_tcp(*server, request).await }
        };
        match timeout(DNS_UPSTREAM_TIMEOUT, exchange).await {
            Ok(Ok(response)) if is_retryable(&response) => {
                first_error = first_error.or(Some(response))
            }
            Ok(Ok(response)) => return Some(response),
            Ok(Err(error)) => tracing::debug!(%server, %error, "upstream DNS query failed"),
            Err(_) => tracing::debug!(%server, "upstream DNS query timed out"),
        }
    }
    first_error
}

fn is_retryable(response: &[u8]) -> bool {
    response.get(RCODE_OFFSET).is_some_and(|byte| RETRYABLE_RCODES.contains(&(byte & 0x0f)))
}

async fn query_udp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let any: SocketAddr =
        if server.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
    // Use a fresh ephemeral port per query, which a spoofer has to guess. Connecting filters out
    // other senders.
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(request).await?;
    let mut buffer = vec![0; MAX_MESSAGE_BYTES];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if length >= ID_BYTES && buffer[..ID_BYTES] == request[..ID_BYTES] {
            buffer.truncate(length);
            return Ok(buffer);
        }
    }
}

async fn query_tcp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(request.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), request].concat()).await?;
    let mut response = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn parses_resolv_conf() {
        let text = "# comment\n\
            nameserver 127.0.0.53\n\
            search x\n\
            nameserver fd00::1\n\
            nameserver bad\n\
            nameserver 192.0.2.1\n\
            nameserver 192.0.2.2\n";
        let parsed: Vec<String> = parse_servers(text).iter().map(ToString::to_string).collect();
        assert_eq!(parsed, ["127.0.0.53:53", "[fd00::1]:53", "192.0.2.1:53"]);
        assert_eq!(parse_servers(""), []);
        let parsed: Vec<String> =
            parse_servers("nameserver 192.0.2.1 # near\nnameserver fe80::1%lo\n")
                .iter()
                .map(ToString::to_string)
                .collect();
        assert_eq!(parsed, ["192.0.2.1:53", "[fe80::1%1]:53"]);
    }

    #[tokio::test]
    async fn fails_over_when_server_is_unreachable() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 64];
            let (length, from) = server.recv_from(&mut buffer).await.unwrap();
            // Send a response with the wrong ID first.
            server.send_to(b"xxforged", from).await.unwrap();
            server.send_to(&buffer[..length], from).await.unwrap();
        });
        // The kernel reports this port as unreachable.
        let closed_port = SocketAddr::from(([127, 0, 0, 1], piecework_harness::reserve_port()));
        assert_eq!(
            query(&[closed_port, address], b"id\0\0question", true).await.unwrap(),
            b"id\0\0question"
        );
        assert_eq!(query(&[], b"id\0\0question", true).await, None);
    }

    /// Starts a server that responds once, with `flags` as the second flags byte.
    async fn spawn_server(flags: u8) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 64];
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            buffer[RCODE_OFFSET] = flags;
            socket.send_to(&buffer[..length], from).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn fails_over_on_error_response() {
        // (first server's flags, second server's flags, expected flags). 0x80 means recursion
        // available.
        let rows = [(0x85, 0x80, 0x80), (0x82, 0x80, 0x80), (4, 3, 3), (3, 0x80, 3), (5, 2, 5)];
        for (first, second, expected) in rows {
            let servers = [spawn_server(first).await, spawn_server(second).await];
            let response = query(&servers, b"id\0\0question", true).await.unwrap();
            assert_eq!(response[RCODE_OFFSET], expected, "{first:x} {second:x}");
        }
    }
}
