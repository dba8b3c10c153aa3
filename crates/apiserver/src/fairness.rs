//! Seats for requests from other machines and processes, so that many clients, or one with many requests, neither exhaust the server nor
//! keep others waiting.
//!
//! In: whose request it is, its body. Out: a seat, at once or in turn: users take turns, within a user's turns the programs, within a
//! program's its connections. 429 with `Retry-After` where more wait than the limits name. Never: a seat for what lasts (watches, logs,
//! streams); a wait of the components in this process, or of a health check. Nodes have seats of their own: a flood of work must not make
//! them look lost. So have reads, which never wait for the disk or for a quota's turn.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, header::USER_AGENT};
use piecework_api::status::Status;
use tokio::sync::oneshot;

use crate::{
    access::nodes,
    authentication::Identity,
    body,
    failure::{Failure, Outcome},
    fair_queue::FairQueue,
    path::Target,
    state::Exchange,
    verb::Verb,
    waiting_bodies::{WaitingBodies, sender},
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

/// Whose request it is: user, program, connection. Turns by connection alone would favour who opens many, as HTTP/1.1 clients do; by user
/// alone, a `kubectl get` would wait behind a script with the same kubeconfig.
type Flow = [u64; 3];

fn flow(caller: &Identity, from: SocketAddr, headers: &HeaderMap) -> Flow {
    let program = BuildHasherDefault::<DefaultHasher>::default().hash_one((from.ip(), headers.get(USER_AGENT)));
    [sender(caller), program, from.port().into()]
}

fn full() -> Failure {
    Status::too_many_requests("Too many requests, please try again later.", FULL_RETRY_SECONDS).into()
}

impl Fairness {
    /// `from`: None for components of this process, which need none.
    async fn seat(&self, from: Option<SocketAddr>, caller: &Identity, headers: &HeaderMap, reads: bool) -> Outcome<Option<Seat>> {
        let Some(from) = from else { return Ok(None) };
        let seats = match reads {
            _ if nodes::name_of(caller).is_some() => &self.nodes,
            true => &self.reads,
            false => &self.writes,
        };
        match tokio::time::timeout(SEAT_PATIENCE, Seats::take(seats, flow(caller, from, headers))).await {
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
            self.keep(self.state.fairness.seat(self.peer, &self.caller, &self.headers, true).await?);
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
        self.keep(fairness.seat(self.peer, &self.caller, &self.headers, false).await?);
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
    waiting: FairQueue<oneshot::Sender<()>>,
}

impl Default for Seats {
    fn default() -> Self {
        Seats(Mutex::new(Queues { free: SEATS, waiting: FairQueue::default() }))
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
    flow: Flow,
    called: oneshot::Receiver<()>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.called.close();
        if self.called.try_recv().is_ok() {
            self.seats.pass_on();
        } else {
            self.seats.lock().waiting.retain(&self.flow, |call| !call.is_closed());
        }
    }
}

impl Seats {
    /// None: too many wait.
    async fn take(seats: &Arc<Self>, flow: Flow) -> Option<Seat> {
        let mut waiting = {
            let mut state = seats.lock();
            if state.free > 0 {
                state.free -= 1;
                return Some(Seat(Arc::clone(seats)));
            }
            // Whoever asks for little is not sent away because others ask for much. And a connection that waits costs no time, while one
            // that is refused may ask again at once (docs/performance.md).
            if state.waiting.len() >= WAITING_REQUESTS && state.waiting.has_any_of(&flow) {
                return None;
            }
            let (call, called) = oneshot::channel();
            state.waiting.push(&flow, call);
            Waiting { seats, flow, called }
        };
        // Whoever calls has counted the seat as taken; the sender is only dropped with the server.
        (&mut waiting.called).await.ok().map(|()| Seat(Arc::clone(seats)))
    }

    /// Gives a free seat to the next who still wants it.
    fn pass_on(&self) {
        let mut state = self.lock();
        while let Some(call) = state.waiting.pop() {
            if call.send(()).is_ok() {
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

    use super::*;
    use crate::query::Query;

    fn client(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    async fn all_of(seats: &Arc<Seats>) -> Vec<Seat> {
        join_all((0..SEATS).map(|_| Seats::take(seats, [0; 3]))).await.into_iter().flatten().collect()
    }

    #[tokio::test]
    async fn users_take_turns_and_so_do_their_programs() {
        let fairness = Fairness::default();
        let mut taken = all_of(&fairness.writes).await;
        let order = Mutex::new(Vec::new());
        let ask = |(user, program, port): (&'static str, &'static str, u16)| {
            let (fairness, order) = (&fairness, &order);
            async move {
                let headers = HeaderMap::from_iter([(USER_AGENT, program.parse().unwrap())]);
                let _seat = fairness.seat(Some(client(port)), &Identity::new(user, &[]), &headers, false).await.unwrap();
                order.lock().unwrap().push(port);
            }
        };
        let script = [1, 1, 2, 3].map(|port| ("ann", "script", port));
        let others = [("ann", "kubectl", 4), ("bob", "script", 5), ("bob", "script", 6)];
        let mut asked = join_all(script.into_iter().chain(others).map(ask));
        assert!((&mut asked).now_or_never().is_none());
        taken.pop();
        asked.await;
        assert_eq!(*order.lock().unwrap(), [1, 5, 4, 6, 2, 3, 1]);
        drop(taken);
        let state = fairness.writes.lock();
        assert_eq!((state.free, state.waiting.len()), (SEATS, 0));
    }

    #[tokio::test]
    async fn who_gives_up_keeps_no_seat() {
        let seats = Arc::new(Seats::default());
        let mut taken = all_of(&seats).await;
        let mut given_up = Box::pin(Seats::take(&seats, [2; 3]));
        let mut called = Box::pin(Seats::take(&seats, [3; 3]));
        assert!((&mut given_up).now_or_never().is_none() && (&mut called).now_or_never().is_none());
        drop(given_up);
        assert_eq!(seats.lock().waiting.len(), 1);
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
        let headers = HeaderMap::new();
        let ask = |from, caller, reads| fairness.seat(from, caller, &headers, reads).boxed();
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
