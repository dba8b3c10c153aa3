//! Where everything comes in that arrives over a socket: a few at a time, and in turn (ADR 0031).
//!
//! In: requests and TLS handshakes, before anything is known of them but their sender. Out: the same, no faster than the threads get round
//! to them. Never: a place that is kept while something is waited for; a refusal.
//!
//! Seats (`flow_control::seats`) hold back only what waits while it has one, as writes do for the disk. A read, a health check or a forged token is
//! over before it ever waits: thousands of them would stand in the threads' own queues, where nobody takes turns, ahead of controllers too.
//!
//! The components of this process come in freely, except with large new objects (`OwnIntake`).

use std::net::SocketAddr;

use http::{HeaderMap, header::USER_AGENT};
use piecework_fairness::{Seats, name};

use super::body_budget::sender;
use crate::{identity::Identity, request::connection::Connection};

/// Requests and handshakes that are let in for each of the threads, until these have been round all their other work.
pub const INTAKE_PER_THREAD: usize = 8;
/// While so many wait to be let in, a connection is ended that sends more although it has one waiting.
pub const WAITING_FOR_INTAKE: usize = 50_000;

/// Bodies from which on a creation by a component of this process is let in in turn. Each may take milliseconds, and the Job controller
/// asks for hundreds at once.
pub const OWN_INTAKE_BYTES: usize = 16 << 10;

/// Stand for the user where there is no certificate: a token says nothing before it is verified.
const UNKNOWN: u64 = 0;
const HANDSHAKES: u64 = 1;

/// A handle; clones are the same intake.
#[derive(Clone)]
pub(crate) struct Intake {
    places: Seats,
    most_waiting: usize,
}

impl Intake {
    /// For the threads of the present runtime.
    pub(crate) fn new() -> Self {
        Intake { places: Seats::new(threads() * INTAKE_PER_THREAD), most_waiting: WAITING_FOR_INTAKE }
    }

    /// Returns when the request may be looked at. `certified`: who its connection's certificate names.
    pub(crate) async fn request(&self, certified: Option<&Identity>, from: SocketAddr, headers: &HeaderMap, connection: &Connection) {
        let flow = [certified.map_or(UNKNOWN, sender), name(from.ip()), name(headers.get(USER_AGENT)), from.port().into()];
        if self.places.are_crowded_by(&flow, self.most_waiting) {
            connection.hang_up();
        }
        pass(&self.places, &flow).await;
    }

    /// Returns when the handshake may begin.
    pub(crate) async fn handshake(&self, from: SocketAddr) {
        pass(&self.places, &[HANDSHAKES, name(from.ip()), 0, from.port().into()]).await;
    }
}

/// Lets in one large creation for each thread, until these have been round all their other work. A seat would be kept while the disk is
/// waited for, and few could share a sync.
pub(crate) struct OwnIntake(Seats);

impl OwnIntake {
    /// For the threads of the present runtime.
    pub(crate) fn new() -> Self {
        OwnIntake(Seats::new(threads()))
    }

    /// Returns when a body of so many bytes may be looked at. Namespaces take turns.
    pub(crate) async fn creation(&self, namespace: Option<&str>, bytes: usize) {
        if bytes >= OWN_INTAKE_BYTES {
            pass(&self.0, &[name(namespace)]).await;
        }
    }
}

fn threads() -> usize {
    tokio::runtime::Handle::current().metrics().num_workers()
}

async fn pass(places: &Seats, flow: &[u64]) {
    let _place = places.take(flow).await;
    tokio::task::yield_now().await;
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn who_sends_more_while_too_many_wait_loses_its_connection() {
        let (intake, headers) = (Intake { places: Seats::new(0), most_waiting: 2 }, HeaderMap::new());
        let connections: [Connection; 2] = Default::default();
        let mut waiting = Vec::new();
        // (which connection sends, whether it is ended)
        for (port, ended) in [(0, false), (0, false), (1, false), (0, true)] {
            let connection = &connections[usize::from(port)];
            let mut request = Box::pin(intake.request(None, ([10, 0, 0, 1], port).into(), &headers, connection));
            assert!((&mut request).now_or_never().is_none());
            waiting.push(request);
            assert_eq!(connection.hung_up().now_or_never().is_some(), ended, "request {}", waiting.len());
        }
    }

    #[tokio::test]
    async fn large_creations_of_this_process_come_in_by_turns_of_namespaces() {
        let (intake, order) = (OwnIntake::new(), std::sync::Mutex::new(Vec::new()));
        let create = async |(namespace, bytes)| {
            intake.creation(Some(namespace), bytes).await;
            order.lock().unwrap().push(namespace);
        };
        let flood = [("flood", OWN_INTAKE_BYTES); 4];
        futures::future::join_all(flood.into_iter().chain([("other", OWN_INTAKE_BYTES), ("small", OWN_INTAKE_BYTES - 1)]).map(create))
            .await;
        assert_eq!(*order.lock().unwrap(), ["small", "flood", "flood", "other", "flood", "flood"]);
    }
}
