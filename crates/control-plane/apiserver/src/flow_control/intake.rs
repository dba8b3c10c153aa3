//! Paces network requests and TLS handshakes with fair queuing, before authentication (ADR 0031).
//!
//! Seats (`flow_control::seats`) limit only work that blocks while holding one, such as writes.
//! Reads, health checks and forged tokens finish without blocking, so thousands of them would pile
//! up in tokio's run queues ahead of the controllers. The intake admits them only as fast as the
//! workers get to them: a permit is held for a single yield.
//!
//! In-process components bypass it, except for large creates (`InProcessIntake`).

use std::net::SocketAddr;

use http::{HeaderMap, header::USER_AGENT};
use piecework_fairness::{Seats, flow_id};

use super::body_budget::sender_key;
use crate::{identity::Identity, request::connection::Connection};

/// Requests and handshakes admitted per worker thread on each pass through its run queue.
pub const INTAKE_PER_THREAD: usize = 8;
/// Intake queue length at which a connection is closed if it sends a request while it already has
/// one queued.
pub const MAX_INTAKE_QUEUE: usize = 50_000;

/// Body size from which in-process creates are paced. Each can take milliseconds, and the Job
/// controller issues hundreds at once.
pub const PACED_CREATE_BYTES: usize = 16 << 10;

/// The user key of requests without a client certificate, since their tokens are not yet verified.
const UNVERIFIED_USER: u64 = 0;
const HANDSHAKES: u64 = 1;

/// A handle to the intake queue. Clones share it.
#[derive(Clone)]
pub(crate) struct Intake {
    permits: Seats,
    max_queued: usize,
}

impl Intake {
    /// Sizes the intake for the current tokio runtime.
    pub(crate) fn new() -> Self {
        Intake {
            permits: Seats::new(worker_count() * INTAKE_PER_THREAD),
            max_queued: MAX_INTAKE_QUEUE,
        }
    }

    /// Waits until the request is admitted. `cert_identity` comes from the connection's client
    /// certificate.
    pub(crate) async fn admit_request(
        &self,
        cert_identity: Option<&Identity>,
        peer: SocketAddr,
        headers: &HeaderMap,
        connection: &Connection,
    ) {
        let flow = [
            cert_identity.map_or(UNVERIFIED_USER, sender_key),
            flow_id(peer.ip()),
            flow_id(headers.get(USER_AGENT)),
            peer.port().into(),
        ];
        if self.permits.is_congested_for(&flow, self.max_queued) {
            connection.abort();
        }
        admit(&self.permits, &flow).await;
    }

    /// Waits until the handshake is admitted.
    pub(crate) async fn admit_handshake(&self, peer: SocketAddr) {
        admit(&self.permits, &[HANDSHAKES, flow_id(peer.ip()), 0, peer.port().into()]).await;
    }
}

/// Admits one large create per worker thread on each pass through its run queue. A seat would be
/// held during disk I/O, so few writes could share an fsync.
pub(crate) struct InProcessIntake(Seats);

impl InProcessIntake {
    /// Sizes the intake for the current tokio runtime.
    pub(crate) fn new() -> Self {
        InProcessIntake(Seats::new(worker_count()))
    }

    /// Waits until a create with a body of `bytes` is admitted. Namespaces are served round-robin.
    pub(crate) async fn admit_create(&self, namespace: Option<&str>, bytes: usize) {
        if bytes >= PACED_CREATE_BYTES {
            admit(&self.0, &[flow_id(namespace)]).await;
        }
    }
}

fn worker_count() -> usize {
    tokio::runtime::Handle::current().metrics().num_workers()
}

async fn admit(permits: &Seats, flow: &[u64]) {
    let _permit = permits.acquire(flow).await;
    tokio::task::yield_now().await;
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn closes_connection_that_floods_full_queue() {
        let intake = Intake { permits: Seats::new(0), max_queued: 2 };
        let headers = HeaderMap::new();
        let connections: [Connection; 2] = Default::default();
        let mut waiting = Vec::new();
        // (sending connection, whether it is closed)
        for (port, is_closed) in [(0, false), (0, false), (1, false), (0, true)] {
            let connection = &connections[usize::from(port)];
            let mut request = Box::pin(intake.admit_request(
                None,
                ([10, 0, 0, 1], port).into(),
                &headers,
                connection,
            ));
            assert!((&mut request).now_or_never().is_none());
            waiting.push(request);
            assert_eq!(
                connection.aborted().now_or_never().is_some(),
                is_closed,
                "request {}",
                waiting.len()
            );
        }
    }

    #[tokio::test]
    async fn admits_large_in_process_creates_fairly_by_namespace() {
        let intake = InProcessIntake::new();
        let order = parking_lot::Mutex::new(Vec::new());
        let create = async |(namespace, bytes)| {
            intake.admit_create(Some(namespace), bytes).await;
            order.lock().push(namespace);
        };
        let flood = [("flood", PACED_CREATE_BYTES); 4];
        futures::future::join_all(
            flood
                .into_iter()
                .chain([("other", PACED_CREATE_BYTES), ("small", PACED_CREATE_BYTES - 1)])
                .map(create),
        )
        .await;
        assert_eq!(*order.lock(), ["small", "flood", "flood", "other", "flood", "flood"]);
    }
}
