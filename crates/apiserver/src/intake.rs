//! Where everything comes in that arrives over a socket: a few at a time, and in turn (ADR 0031).
//!
//! In: requests and TLS handshakes, before anything is known of them but their sender. Out: the same, no faster than the threads get round
//! to them. Never: a place that is kept while something is waited for; a refusal.
//!
//! Seats (`fairness`) hold back only what waits while it has one, as writes do for the disk. A read, a health check or a forged token is
//! over before it ever waits: thousands of them would stand in the threads' own queues, where nobody takes turns, ahead of controllers too.

use std::net::SocketAddr;

use http::{HeaderMap, header::USER_AGENT};
use piecework_fairness::{Seats, name};

use crate::{authentication::Identity, connections::Connection, waiting_bodies::sender};

/// Requests and handshakes that are let in for each of the threads, until these have been round all their other work.
pub const INTAKE_PER_THREAD: usize = 8;
/// While so many wait to be let in, a connection is ended that sends more although it has one waiting.
pub const WAITING_FOR_INTAKE: usize = 50_000;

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
        let threads = tokio::runtime::Handle::current().metrics().num_workers();
        Intake { places: Seats::new(threads * INTAKE_PER_THREAD), most_waiting: WAITING_FOR_INTAKE }
    }

    /// Returns when the request may be looked at. `certified`: who its connection's certificate names.
    pub(crate) async fn request(&self, certified: Option<&Identity>, from: SocketAddr, headers: &HeaderMap, connection: &Connection) {
        let flow = [certified.map_or(UNKNOWN, sender), name(from.ip()), name(headers.get(USER_AGENT)), from.port().into()];
        if self.places.are_crowded_by(&flow, self.most_waiting) {
            connection.hang_up();
        }
        self.pass(&flow).await;
    }

    /// Returns when the handshake may begin.
    pub(crate) async fn handshake(&self, from: SocketAddr) {
        self.pass(&[HANDSHAKES, name(from.ip()), 0, from.port().into()]).await;
    }

    async fn pass(&self, flow: &[u64; 4]) {
        let _place = self.places.take(flow).await;
        tokio::task::yield_now().await;
    }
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
}
