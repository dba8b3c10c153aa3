//! Seats for requests from other machines and processes, so that many clients, or one with many requests, neither exhaust the server nor
//! keep others waiting.
//!
//! In: whose request it is, its body. Out: a seat, at once or in turn: connections take turns, and each connection's requests keep their
//! order. 429 with `Retry-After` where more wait than the limits name. Never: a seat for what lasts (watches, logs, streams); a wait of the
//! components in this process, or of a health check. Nodes have seats of their own: a flood of work must not make them look lost. So have
//! reads, which never wait for the disk or for a quota's turn.

use std::{
    collections::{HashMap, VecDeque},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use piecework_api::status::Status;
use tokio::sync::oneshot;

use crate::{
    access::nodes,
    authentication::Identity,
    body,
    failure::{Failure, Outcome},
    path::Target,
    state::Exchange,
    verb::Verb,
    waiting_bodies::WaitingBodies,
};

/// Writes that are worked on at the same time, reads, and requests of nodes: so many of each. Enough for writers to share their syncs.
pub const SEATS: usize = 64;
/// Requests that wait for a seat. Beyond it only connections may wait that have no waiting request yet.
pub const WAITING_REQUESTS: usize = 4096;
/// How long a request waits for its seat: a quarter of the longest request, as upstream.
pub const SEAT_PATIENCE: Duration = Duration::from_secs(15);
/// When a client should ask again that found no place, in seconds (upstream's).
pub const FULL_RETRY_SECONDS: u32 = 1;

/// Subresources whose answer comes from a node.
const FROM_NODES: &[&str] = &["log", "exec", "attach", "portforward"];

/// The seats of one server.
#[derive(Default)]
pub(crate) struct Fairness {
    reads: Arc<Seats>,
    writes: Arc<Seats>,
    nodes: Arc<Seats>,
    arrived: WaitingBodies,
    arrived_from_nodes: WaitingBodies,
}

fn full() -> Failure {
    Status::too_many_requests("Too many requests, please try again later.", FULL_RETRY_SECONDS).into()
}

impl Fairness {
    /// `from`: None for components of this process, which need none.
    async fn seat(&self, from: Option<SocketAddr>, caller: &Identity, reads: bool) -> Outcome<Option<Seat>> {
        let Some(from) = from else { return Ok(None) };
        let seats = match reads {
            _ if nodes::name_of(caller).is_some() => &self.nodes,
            true => &self.reads,
            false => &self.writes,
        };
        match tokio::time::timeout(SEAT_PATIENCE, Seats::take(seats, from)).await {
            Ok(Some(seat)) => Ok(Some(seat)),
            Ok(None) | Err(_) => Err(full()),
        }
    }
}

impl Exchange {
    /// To be called before a request without a body is worked on.
    pub(crate) async fn sit(&self, target: &Target, verb: Verb) -> Outcome<()> {
        let works = match target {
            Target::Resource(path) => !path.subresource.as_deref().is_some_and(|part| FROM_NODES.contains(&part)),
            _ => false,
        };
        if works && matches!(verb, Verb::Get | Verb::List) {
            self.keep(self.state.fairness.seat(self.peer, &self.caller, true).await?);
        }
        Ok(())
    }

    /// Reads the whole body, then waits for a seat: who sends slowly keeps none from others.
    pub(crate) async fn read(&self, body: Body) -> Outcome<Bytes> {
        let fairness = &self.state.fairness;
        // Nodes must not look lost because others send much.
        let all = if nodes::name_of(&self.caller).is_some() { &fairness.arrived_from_nodes } else { &fairness.arrived };
        let mut arrived = self.peer.map(|_| all.begin(&self.caller));
        let charge = |bytes| if arrived.as_mut().is_none_or(|arrived| arrived.add(bytes)) { Ok(()) } else { Err(full()) };
        let bytes = body::read(body, charge).await?;
        self.keep(fairness.seat(self.peer, &self.caller, false).await?);
        Ok(bytes)
    }

    /// Until the request is answered.
    fn keep(&self, seat: Option<Seat>) {
        if let Some(seat) = seat {
            // A request has one body, so there is none yet.
            let _ = self.seat.set(seat);
        }
    }
}

struct Seats(Mutex<Queues>);

struct Queues {
    free: usize,
    waiting: usize,
    /// Connections with waiting requests, each once, in the order of their turns.
    turns: VecDeque<SocketAddr>,
    queues: HashMap<SocketAddr, VecDeque<oneshot::Sender<()>>>,
}

impl Default for Seats {
    fn default() -> Self {
        Seats(Mutex::new(Queues { free: SEATS, waiting: 0, turns: VecDeque::new(), queues: HashMap::new() }))
    }
}

/// Held while a request is worked on.
pub(crate) struct Seat(Arc<Seats>);

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.pass_on();
    }
}

/// A request in its queue. One that is given up leaves it, or hands on the seat that it was called to.
struct Waiting<'a> {
    seats: &'a Seats,
    from: SocketAddr,
    called: oneshot::Receiver<()>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.called.close();
        if self.called.try_recv().is_ok() {
            self.seats.pass_on();
        } else {
            self.seats.leave(self.from);
        }
    }
}

impl Seats {
    /// None: too many wait.
    async fn take(seats: &Arc<Self>, from: SocketAddr) -> Option<Seat> {
        let mut waiting = {
            let mut state = seats.lock();
            if state.free > 0 {
                state.free -= 1;
                return Some(Seat(Arc::clone(seats)));
            }
            // Whoever asks for little is not sent away because others ask for much.
            if state.waiting >= WAITING_REQUESTS && state.queues.contains_key(&from) {
                return None;
            }
            let (call, called) = oneshot::channel();
            let queue = state.queues.entry(from).or_default();
            let first = queue.is_empty();
            queue.push_back(call);
            if first {
                state.turns.push_back(from);
            }
            state.waiting += 1;
            Waiting { seats, from, called }
        };
        // Whoever calls has counted the seat as taken; the sender is only dropped with the server.
        (&mut waiting.called).await.ok().map(|()| Seat(Arc::clone(seats)))
    }

    /// Forgets the requests of a connection that were given up.
    fn leave(&self, from: SocketAddr) {
        let mut state = self.lock();
        let Some(queue) = state.queues.get_mut(&from) else { return };
        let before = queue.len();
        queue.retain(|call| !call.is_closed());
        let (left, empty) = (before - queue.len(), queue.is_empty());
        state.waiting -= left;
        if empty {
            state.queues.remove(&from);
            state.turns.retain(|other| *other != from);
        }
    }

    /// Gives a free seat to the next who still wants it.
    fn pass_on(&self) {
        let mut state = self.lock();
        while let Some(from) = state.turns.pop_front() {
            let Some(queue) = state.queues.get_mut(&from) else { continue };
            let call = queue.pop_front();
            if queue.is_empty() {
                state.queues.remove(&from);
            } else {
                state.turns.push_back(from);
            }
            state.waiting -= usize::from(call.is_some());
            if call.is_some_and(|call| call.send(()).is_ok()) {
                return;
            }
        }
        state.free += 1;
    }

    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::OnceLock;

    use futures::{FutureExt, future::join_all};
    use http::HeaderMap;

    use super::*;
    use crate::query::Query;

    fn client(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    async fn all_of(seats: &Arc<Seats>) -> Vec<Seat> {
        join_all((0..SEATS).map(|_| Seats::take(seats, client(1)))).await.into_iter().flatten().collect()
    }

    #[tokio::test]
    async fn connections_take_turns() {
        let seats = Arc::new(Seats::default());
        let mut taken = all_of(&seats).await;
        let order = Mutex::new(Vec::new());
        let ask = |port: u16, number: u32| {
            let (seats, order) = (&seats, &order);
            async move {
                let seat = Seats::take(seats, client(port)).await.unwrap();
                order.lock().unwrap().push((port, number));
                drop(seat);
            }
        };
        let mut asked = join_all([ask(1, 1), ask(1, 2), ask(1, 3), ask(2, 1), ask(3, 1), ask(3, 2)]);
        assert!((&mut asked).now_or_never().is_none());
        taken.pop();
        asked.await;
        assert_eq!(*order.lock().unwrap(), [(1, 1), (2, 1), (3, 1), (1, 2), (3, 2), (1, 3)]);
        drop(taken);
        let state = seats.lock();
        assert_eq!((state.free, state.waiting, state.turns.len(), state.queues.len()), (SEATS, 0, 0, 0));
    }

    #[tokio::test]
    async fn who_gives_up_keeps_no_seat() {
        let seats = Arc::new(Seats::default());
        let mut taken = all_of(&seats).await;
        let mut given_up = Box::pin(Seats::take(&seats, client(2)));
        let mut called = Box::pin(Seats::take(&seats, client(3)));
        assert!((&mut given_up).now_or_never().is_none() && (&mut called).now_or_never().is_none());
        drop(given_up);
        assert_eq!(seats.lock().waiting, 1);
        taken.pop();
        // It has its seat and goes before it looks.
        drop(called);
        assert_eq!(seats.lock().free, 1);
    }

    #[tokio::test]
    async fn more_are_refused() {
        let fairness = Fairness::default();
        let _taken = all_of(&fairness.reads).await;
        let (admin, node) = (Identity::new("admin", &["system:masters"]), Identity::new("system:node:n", &["system:nodes"]));
        let ask = |from, caller, reads| fairness.seat(from, caller, reads).boxed();
        let mut waiting: Vec<_> = (0..WAITING_REQUESTS).map(|_| ask(Some(client(1)), &admin, true)).collect();
        assert!(waiting.iter_mut().all(|one| one.now_or_never().is_none()));
        let Err(Failure::Status(refusal)) = ask(Some(client(1)), &admin, true).await else { panic!("not refused") };
        assert_eq!((refusal.code, refusal.details.unwrap().retry_after_seconds), (429, Some(FULL_RETRY_SECONDS)));
        // Somebody else may wait. What this process itself asks needs no seat, and writes and nodes have their own.
        assert!(ask(Some(client(2)), &admin, true).now_or_never().is_none());
        assert!(matches!(ask(None, &admin, true).await, Ok(None)));
        assert!(matches!(ask(Some(client(2)), &admin, false).await, Ok(Some(_))));
        assert!(matches!(ask(Some(client(2)), &node, true).await, Ok(Some(_))));
    }

    #[tokio::test]
    async fn nodes_write_while_others_fill_the_room_for_bodies() {
        let server = crate::tests::server().await;
        let state = &server.api.state;
        let _others: Vec<_> = (1..usize::BITS)
            .map(|number| {
                let mut body = state.fairness.arrived.begin(&Identity::new(format!("other-{number}"), &[]));
                assert!(body.add(crate::waiting_bodies::WAITING_BYTES >> number));
                body
            })
            .collect();
        for (caller, fine) in [(Identity::new("ann", &[]), false), (Identity::new("system:node:n", &["system:nodes"]), true)] {
            let exchange = Exchange {
                state: state.clone(),
                caller: Arc::new(caller),
                impersonator: None,
                reason: None,
                headers: HeaderMap::new(),
                query: Query::default(),
                stop: None,
                upgrade: None,
                peer: Some(client(1)),
                seat: OnceLock::new(),
            };
            assert_eq!(exchange.read(Body::from("{}")).await.is_ok(), fine, "{}", exchange.caller.user);
        }
    }
}
