//! Tells load balancers whether this node has endpoints of a Service (`healthCheckNodePort`).
//!
//! In: Services as they change. Out: HTTP on every address of the machine: 200 when an endpoint is here and ready, otherwise 503.
//! Never: more than `HEALTH_CONNECTIONS` connections for one Service at a time; one that lasts longer than `HEALTH_PATIENCE`.

use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry};
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use piecework_client::error_log::Told;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use super::services::Services;
use crate::accept;
use crate::limits::{FORWARDING_RETRY_CAP, HEALTH_CONNECTIONS, HEALTH_PATIENCE};

/// Runs for ever. Its listeners end with it.
pub async fn run(mut services: watch::Receiver<Arc<Services>>) -> Infallible {
    let mut servers = JoinSet::new();
    let mut served: BTreeMap<u16, AbortHandle> = BTreeMap::new();
    let told = Told::default();
    loop {
        let wanted: BTreeSet<u16> = services.borrow_and_update().values().filter_map(|service| service.health_port).collect();
        served.retain(|port, server| {
            let stays = wanted.contains(port);
            if !stays {
                server.abort();
            }
            stays
        });
        while servers.try_join_next().is_some() {}
        for port in &wanted {
            if let Entry::Vacant(vacant) = served.entry(*port) {
                match listen(*port).await {
                    Ok(listener) => drop(vacant.insert(servers.spawn(serve(listener, *port, services.clone())))),
                    Err(error) => {
                        let why = format!("load balancers cannot ask for the Pods here on port {port}: {error}");
                        if told.is_news(&why) {
                            tracing::warn!("{why}");
                        }
                    }
                }
            }
        }
        let complete = served.len() == wanted.len();
        let changed = async {
            // Without a sender nothing changes any more.
            if services.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        if complete {
            changed.await;
        } else {
            // Whoever has the port may give it back.
            let _ = timeout(FORWARDING_RETRY_CAP, changed).await;
        }
    }
}

/// On IPv6 and IPv4; on IPv4 alone where the machine has no IPv6.
async fn listen(port: u16) -> io::Result<TcpListener> {
    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await,
        bound => bound,
    }
}

async fn serve(listener: TcpListener, port: u16, services: watch::Receiver<Arc<Services>>) {
    let mut connections = JoinSet::new();
    let mut open: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let (stream, _) = accept::next(&listener, "a connection of a load balancer").await;
        while connections.try_join_next().is_some() {}
        open.retain(|connection| !connection.is_finished());
        // Whoever is silent keeps nobody else waiting.
        if open.len() >= HEALTH_CONNECTIONS
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        let services = services.clone();
        open.push_back(connections.spawn(async move {
            // Whoever got no answer asks again.
            let _ = timeout(HEALTH_PATIENCE, converse(stream, port, services)).await;
        }));
    }
}

/// One question, whatever its path is.
async fn converse(stream: TcpStream, port: u16, services: watch::Receiver<Arc<Services>>) -> hyper::Result<()> {
    let answering = service_fn(move |_: Request<Incoming>| {
        let (status, body) = state(&services.borrow(), port);
        let mut response = Response::new(Full::<Bytes>::from(body.to_string()));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        async move { Ok::<_, Infallible>(response) }
    });
    http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), answering).await
}

/// The fields are upstream's: load balancers may read them.
fn state(services: &Services, port: u16) -> (StatusCode, Value) {
    let Some(((namespace, name), service)) = services.iter().find(|(_, service)| service.health_port == Some(port)) else {
        // Deleted a moment ago.
        return (StatusCode::SERVICE_UNAVAILABLE, json!({"localEndpoints": 0, "serviceProxyHealthy": true}));
    };
    let here: BTreeSet<Ipv4Addr> = service.serving().filter(|endpoint| endpoint.here).map(|endpoint| endpoint.address).collect();
    let status = if here.is_empty() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    (status, json!({"service": {"namespace": namespace, "name": name}, "localEndpoints": here.len(), "serviceProxyHealthy": true}))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpStream as BlockingStream};
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::super::services::tests::{NODE, from_json, service, slice};
    use super::*;

    const QUESTION: &[u8] = b"GET /healthz HTTP/1.1\r\nHost: node\r\n\r\n";

    async fn ask(address: SocketAddr) -> String {
        // The port is opened a moment after its Service is known.
        let mut stream = loop {
            match TcpStream::connect(address).await {
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => tokio::task::yield_now().await,
                connected => break connected.unwrap(),
            }
        };
        stream.write_all(QUESTION).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn load_balancers_learn_whether_an_endpoint_is_here() {
        let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let (changed, services) = watch::channel(Arc::default());
        let server = tokio::spawn(run(services));
        let rows = [
            (json!([{"addresses": ["10.4.0.2"], "nodeName": NODE}, {"addresses": ["10.4.4.2"], "nodeName": "other"}]), "200 OK", 1),
            (json!([{"addresses": ["10.4.0.2"], "nodeName": NODE, "conditions": {"ready": false}}]), "503 Service Unavailable", 0),
            (json!([{"addresses": ["10.4.4.2"], "nodeName": "other"}]), "503 Service Unavailable", 0),
        ];
        for (endpoints, status, count) in rows {
            let spec = json!({"type": "LoadBalancer", "clusterIP": "10.96.0.9", "externalTrafficPolicy": "Local", "healthCheckNodePort": address.port()});
            let all = from_json(&[service("web", spec)], &[slice("web", json!([{"port": 8080}]), endpoints.clone())]);
            changed.send_replace(Arc::new(all));
            let answer = ask(address).await;
            // Not every machine has IPv6.
            if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).await.is_ok() {
                let other = ask((Ipv6Addr::LOCALHOST, address.port()).into()).await;
                assert!(other.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{endpoints}: {other}");
            }
            let (head, body) = answer.split_once("\r\n\r\n").unwrap();
            assert!(head.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{endpoints}: {answer}");
            let expected =
                json!({"service": {"namespace": "default", "name": "web"}, "localEndpoints": count, "serviceProxyHealthy": true});
            assert_eq!(serde_json::from_str::<Value>(body).unwrap(), expected, "{endpoints}");
        }
        // Without its Service the port is free again.
        changed.send_replace(Arc::default());
        while TcpStream::connect(address).await.is_ok() {
            tokio::task::yield_now().await;
        }
        server.abort();
    }

    /// Time stands still while a blocking task runs, so none of the silent connections ends by itself.
    #[tokio::test(start_paused = true)]
    async fn silent_connections_keep_nobody_waiting() {
        let listener = listen(0).await.unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, listener.local_addr().unwrap().port()));
        let (_changed, services) = watch::channel(Arc::default());
        let server = tokio::spawn(serve(listener, address.port(), services));
        let asking = tokio::task::spawn_blocking(move || {
            let silent: Vec<BlockingStream> = (0..HEALTH_CONNECTIONS).map(|_| BlockingStream::connect(address).unwrap()).collect();
            let mut stream = BlockingStream::connect(address).unwrap();
            stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
            stream.write_all(QUESTION).unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            drop(silent);
            answer
        });
        let answer = asking.await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
        server.abort();
    }
}
