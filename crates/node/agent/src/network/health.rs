//! Serves load balancer health checks on each Service's `healthCheckNodePort`.
//!
//! The response is 200 if the Service has a ready endpoint on this node and 503 otherwise.
//! Connections are limited in number and duration.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry},
    io,
    net::{Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request, Response, StatusCode,
    body::Incoming,
    header::{CONTENT_TYPE, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use piecework_client::error_log::RecentErrors;
use serde_json::{Value, json};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::timeout,
};

use super::services::Services;
use crate::{
    accept,
    limits::{FORWARDING_RETRY_CAP, HEALTH_CHECK_TIMEOUT, MAX_HEALTH_CONNECTIONS},
};

/// Keeps one listener per health check port. Dropping the future closes them.
pub async fn run(mut services: watch::Receiver<Arc<Services>>, is_private: bool) -> ! {
    let mut servers = JoinSet::new();
    let mut listeners: BTreeMap<u16, AbortHandle> = BTreeMap::new();
    let error_log = RecentErrors::default();
    loop {
        let desired: BTreeSet<u16> = services
            .borrow_and_update()
            .values()
            .filter_map(|service| service.health_port)
            .collect();
        listeners.retain(|port, server| {
            let keep = desired.contains(port);
            if !keep {
                server.abort();
            }
            keep
        });
        while servers.try_join_next().is_some() {}
        for port in &desired {
            if let Entry::Vacant(vacant) = listeners.entry(*port) {
                match listen(*port, is_private).await {
                    Ok(listener) => {
                        vacant.insert(servers.spawn(serve(listener, *port, services.clone())));
                    }
                    Err(error) => {
                        let message =
                            format!("failed to listen on health check node port {port}: {error}");
                        if error_log.insert(&message) {
                            tracing::warn!("{message}");
                        }
                    }
                }
            }
        }
        let complete = listeners.len() == desired.len();
        let changed = async {
            // The sender is gone, so there will be no more changes.
            if services.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        if complete {
            changed.await;
        } else {
            // Retry later, since the port may become free.
            let _ = timeout(FORWARDING_RETRY_CAP, changed).await;
        }
    }
}

/// Binds a dual-stack socket, falling back to IPv4 on hosts without IPv6.
async fn listen(port: u16, is_private: bool) -> io::Result<TcpListener> {
    if is_private {
        return TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    }
    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        bound => bound,
    }
}

async fn serve(listener: TcpListener, port: u16, services: watch::Receiver<Arc<Services>>) {
    let mut connections = JoinSet::new();
    let mut open: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let (stream, _) = accept::next_connection(&listener, "a health check connection").await;
        while connections.try_join_next().is_some() {}
        open.retain(|connection| !connection.is_finished());
        // Close the oldest connection, so that idle clients cannot lock out others.
        if open.len() >= MAX_HEALTH_CONNECTIONS
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        let services = services.clone();
        open.push_back(connections.spawn(async move {
            // Load balancers retry failed checks.
            let _ = timeout(HEALTH_CHECK_TIMEOUT, serve_connection(stream, port, services)).await;
        }));
    }
}

/// Serves one request, regardless of its path.
async fn serve_connection(
    stream: TcpStream,
    port: u16,
    services: watch::Receiver<Arc<Services>>,
) -> hyper::Result<()> {
    let handler = service_fn(move |_: Request<Incoming>| {
        let (status, body) = build_response(&services.borrow(), port);
        let mut response = Response::new(Full::<Bytes>::from(body.to_string()));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        async move { Ok::<_, !>(response) }
    });
    http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), handler).await
}

/// Builds the response. The body matches upstream's, since load balancers may parse it.
fn build_response(services: &Services, port: u16) -> (StatusCode, Value) {
    let Some(((namespace, name), service)) =
        services.iter().find(|(_, service)| service.health_port == Some(port))
    else {
        // The Service was just deleted.
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            json!({"localEndpoints": 0, "serviceProxyHealthy": true}),
        );
    };
    let local: BTreeSet<Ipv4Addr> = service
        .serving_endpoints()
        .filter(|endpoint| endpoint.is_local)
        .map(|endpoint| endpoint.address)
        .collect();
    let status = if local.is_empty() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    (
        status,
        json!({
            "service": {"namespace": namespace, "name": name},
            "localEndpoints": local.len(),
            "serviceProxyHealthy": true,
        }),
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{
        io::{Read, Write},
        net::{SocketAddr, TcpStream as BlockingStream},
        time::Duration,
    };

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::{
        super::services::tests::{NODE, from_json, service, slice},
        *,
    };

    const REQUEST: &[u8] = b"GET /healthz HTTP/1.1\r\nHost: node\r\n\r\n";

    async fn send_request(address: SocketAddr) -> String {
        // The listener starts shortly after the Service is published.
        let mut stream = loop {
            match TcpStream::connect(address).await {
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                    tokio::task::yield_now().await
                }
                connected => break connected.unwrap(),
            }
        };
        stream.write_all(REQUEST).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    #[tokio::test]
    async fn reports_local_endpoints() {
        let address =
            std::net::SocketAddr::from((Ipv4Addr::LOCALHOST, piecework_harness::reserve_port()));
        let (changed, services) = watch::channel(Arc::default());
        let server = tokio::spawn(run(services, false));
        let rows = [
            (
                json!([
                    {"addresses": ["10.4.0.2"], "nodeName": NODE},
                    {"addresses": ["10.4.4.2"], "nodeName": "other"}
                ]),
                "200 OK",
                1,
            ),
            (
                json!([{
                    "addresses": ["10.4.0.2"],
                    "nodeName": NODE,
                    "conditions": {"ready": false},
                }]),
                "503 Service Unavailable",
                0,
            ),
            (
                json!([{"addresses": ["10.4.4.2"], "nodeName": "other"}]),
                "503 Service Unavailable",
                0,
            ),
        ];
        for (endpoints, status, count) in rows {
            let spec = json!({
                "type": "LoadBalancer",
                "clusterIP": "10.96.0.9",
                "externalTrafficPolicy": "Local",
                "healthCheckNodePort": address.port(),
            });
            let updated_services = from_json(
                &[service("web", spec)],
                &[slice("web", json!([{"port": 8080}]), endpoints.clone())],
            );
            changed.send_replace(Arc::new(updated_services));
            let response = send_request(address).await;
            // The host may lack IPv6.
            if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).await.is_ok() {
                let ipv6_response =
                    send_request((Ipv6Addr::LOCALHOST, address.port()).into()).await;
                assert!(
                    ipv6_response.starts_with(&format!("HTTP/1.1 {status}\r\n")),
                    "{endpoints}: {ipv6_response}"
                );
            }
            let (head, body) = response.split_once("\r\n\r\n").unwrap();
            assert!(head.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{endpoints}: {response}");
            let expected = json!({
                "service": {"namespace": "default", "name": "web"},
                "localEndpoints": count,
                "serviceProxyHealthy": true,
            });
            assert_eq!(serde_json::from_str::<Value>(body).unwrap(), expected, "{endpoints}");
        }
        // Deleting the Service releases the port.
        changed.send_replace(Arc::default());
        while TcpStream::connect(address).await.is_ok() {
            tokio::task::yield_now().await;
        }
        server.abort();
    }

    /// Paused time does not advance during a blocking task, so the idle connections cannot time
    /// out.
    #[tokio::test(start_paused = true)]
    async fn idle_connections_do_not_block_checks() {
        let listener = listen(0, false).await.unwrap();
        let address =
            SocketAddr::from((Ipv4Addr::LOCALHOST, listener.local_addr().unwrap().port()));
        let (_changed, services) = watch::channel(Arc::default());
        let server = tokio::spawn(serve(listener, address.port(), services));
        let client = tokio::task::spawn_blocking(move || {
            let idle: Vec<BlockingStream> = (0..MAX_HEALTH_CONNECTIONS)
                .map(|_| BlockingStream::connect(address).unwrap())
                .collect();
            let mut stream = BlockingStream::connect(address).unwrap();
            stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
            stream.write_all(REQUEST).unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).unwrap();
            drop(idle);
            response
        });
        let response = client.await.unwrap();
        assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
        server.abort();
    }

    #[tokio::test]
    async fn a_private_cluster_listens_on_loopback() {
        let listener = listen(0, true).await.unwrap();
        assert!(listener.local_addr().unwrap().ip().is_loopback());
    }
}
