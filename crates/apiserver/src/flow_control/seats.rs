//! Seats for requests from other machines and processes, so that many clients, or one with many requests, neither exhaust the server nor
//! keep others waiting.
//!
//! In: whose request it is, its body. Out: a seat, at once or in turn: users take turns, within a user's turns the programs, within a
//! program's its connections. 429 with `Retry-After` where more wait than the limits name. Never: a seat for what lasts (logs, streams, a
//! watch that has caught up); a wait of a health check, or of the components in this process unless their object is large. Nodes have
//! seats of their own: a flood of work must not make them look lost. So have reads, which never wait for the disk or for a quota's turn,
//! and whatever is large: lists, objects, collections to delete. Each of those keeps a processor busy. Who leaves too many answers unread
//! gets no seat (`response_budget`).

use std::{convert::Infallible, net::SocketAddr, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::ready, stream};
use http::{
    HeaderMap, Response,
    header::{CONTENT_LENGTH, USER_AGENT},
};
use http_body::Body as _;
use piecework_api::status::Status;
use piecework_fairness::{Seat, Seats, name};
use piecework_store::Store;

use super::{
    Throttle,
    body_budget::{WaitingBodies, sender},
    response_budget::{self, Unsent},
};
use crate::{
    codec::{
        body,
        chunks::{CHUNK_BYTES, Chunks, in_turn},
    },
    error::{FULL_RETRY_SECONDS, Failure, Outcome},
    identity::{Identity, node_name},
    offload::{self, LARGE_BYTES, MAX_PARTS_ASIDE},
    request::{connection::Holder, path::Target, verb::Verb},
    storage::keys,
};

/// Writes that are worked on at the same time, reads, and requests of nodes: so many of each. Enough for writers to share their syncs.
pub const SEATS: usize = 64;
/// Stored bytes of a collection from which on a list of it is a large one: some ten milliseconds of work.
pub const LARGE_LIST_BYTES: usize = 256 << 10;
/// Large lists that are made at the same time; on a machine of more than four processors, one for every two of them.
pub const LARGE_LIST_SEATS: usize = 2;
/// Requests about large objects for each seat of large lists, and as many deletions of large collections: they also wait for the disk.
pub const LARGE_WRITES_PER_LIST: usize = 2;
/// Requests that wait for a seat. Beyond it only connections may wait that have no waiting request yet.
pub const WAITING_REQUESTS: usize = 4096;
/// How long a request waits for its seat: a quarter of the longest request, as upstream.
pub const SEAT_PATIENCE: Duration = Duration::from_secs(15);

/// The seats of one server.
pub(crate) struct Fairness {
    reads: Seats,
    large_lists: Seats,
    large_objects: Seats,
    large_deletions: Seats,
    catching_up: Seats,
    writes: Seats,
    nodes: Seats,
    arrived: WaitingBodies,
    arrived_from_nodes: WaitingBodies,
    /// Apart from the others: one of these can fill its room alone.
    pub(crate) unsent_lists: Unsent,
    pub(crate) unsent_objects: Unsent,
}

/// A request's seat, and the room that its answer will be in.
pub(crate) struct Place {
    _seat: Seat,
    unsent: Unsent,
}

impl Default for Fairness {
    fn default() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        // More would be made on the threads that everybody needs.
        let lists = (processors / 2).clamp(LARGE_LIST_SEATS, MAX_PARTS_ASIDE);
        Fairness {
            reads: Seats::new(SEATS),
            large_lists: Seats::new(lists),
            large_objects: Seats::new(lists * LARGE_WRITES_PER_LIST),
            large_deletions: Seats::new(lists * LARGE_WRITES_PER_LIST),
            catching_up: Seats::new(lists),
            writes: Seats::new(SEATS),
            nodes: Seats::new(SEATS),
            arrived: WaitingBodies::default(),
            arrived_from_nodes: WaitingBodies::default(),
            unsent_lists: Unsent::default(),
            unsent_objects: Unsent::default(),
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Work {
    Read,
    Write,
    LargeList,
    /// Its body is large or may become so, or the object that it names.
    LargeObject,
    /// Of a collection. It may take a minute, which no list and no object should wait for.
    LargeDeletion,
}

/// Whose request it is: user, program, connection. Turns by connection alone would favour who opens many, as HTTP/1.1 clients do; by user
/// alone, a `kubectl get` would wait behind a script with the same kubeconfig.
pub(crate) type Flow = [u64; 3];

fn flow(caller: &Identity, from: SocketAddr, headers: &HeaderMap) -> Flow {
    [sender(caller), program(from, headers), from.port().into()]
}

fn program(from: SocketAddr, headers: &HeaderMap) -> u64 {
    name((from.ip(), headers.get(USER_AGENT)))
}

fn full() -> Failure {
    Status::too_many_requests("Too many requests, please try again later.", FULL_RETRY_SECONDS).into()
}

impl Fairness {
    /// `from`: None for components of this process. They need one only for a large object, or whoever makes many such could keep all
    /// processors busy through them; and they are never refused.
    async fn seat(&self, from: Option<SocketAddr>, caller: &Identity, headers: &HeaderMap, work: Work) -> Outcome<Option<Place>> {
        let Some(from) = from else {
            let Work::LargeObject = work else { return Ok(None) };
            return Ok(Some(Place { _seat: self.large_objects.take(&[0, sender(caller), 0]).await, unsent: self.unsent_objects.clone() }));
        };
        let seats = match work {
            _ if node_name(caller).is_some() => &self.nodes,
            Work::Read => &self.reads,
            Work::LargeList => &self.large_lists,
            Work::LargeObject => &self.large_objects,
            Work::LargeDeletion => &self.large_deletions,
            Work::Write => &self.writes,
        };
        let unsent = if matches!(work, Work::LargeList | Work::LargeDeletion) { &self.unsent_lists } else { &self.unsent_objects };
        let flow @ [user, ..] = flow(caller, from, headers);
        // Whoever asks for little is not sent away because others ask for much. And a connection that waits costs no time, while one that
        // is refused may ask again at once (docs/performance.md).
        if seats.are_crowded_by(&flow, WAITING_REQUESTS) {
            return Err(full());
        }
        let place = async {
            loop {
                // The seat first: those who sat before may have filled the room.
                let seat = seats.take(&flow).await;
                if unsent.admits(user) {
                    return Place { _seat: seat, unsent: unsent.clone() };
                }
                drop(seat);
                unsent.admitted(user).await;
            }
        };
        tokio::time::timeout(SEAT_PATIENCE, place).await.map(Some).map_err(|_| full())
    }
}

impl Throttle<'_> {
    /// Whose it is.
    pub(crate) fn holder(&self) -> Holder {
        [sender(&self.request.caller), self.request.peer.map_or(0, |from| program(from, &self.request.headers))]
    }

    /// To be called once a request is allowed: notes whose connection it is, and whether it is about something large.
    pub(crate) fn weigh(&mut self, store: &dyn Store, target: &Target, verb: Verb) {
        if let Some(connection) = &self.request.connection {
            connection.is_used_by(|| self.holder());
        }
        let Target::Resource(path) = target else { return };
        let key = |name| keys::object(path.kind, path.namespace.as_deref(), name);
        self.heavy = match path.name.as_deref() {
            Some(name) if store.size(&key(name)) >= LARGE_BYTES => Some(Work::LargeObject),
            None if verb == Verb::DeleteCollection && store.held(&key("")).in_directory >= LARGE_LIST_BYTES => Some(Work::LargeDeletion),
            _ => None,
        };
    }

    /// To be called before an object or a document is read.
    pub(crate) async fn sit_to_read(&self) -> Outcome<()> {
        self.wait_for_seat(Work::Read).await
    }

    /// To be called before a collection is read. `bytes`: stored ones that may have to be looked at.
    pub(crate) async fn sit_to_list(&self, bytes: usize) -> Outcome<()> {
        self.wait_for_seat(if bytes < LARGE_LIST_BYTES { Work::Read } else { Work::LargeList }).await
    }

    /// Reads the whole body, then waits for a seat: who sends slowly keeps none from others.
    pub(crate) async fn read(&self, body: Body) -> Outcome<Bytes> {
        let fairness = &self.control.fairness;
        // Nodes must not look lost because others send much.
        let all = if node_name(&self.request.caller).is_some() { &fairness.arrived_from_nodes } else { &fairness.arrived };
        let mut arrived = self.request.peer.map(|_| all.begin(&self.request.caller));
        let charge = |bytes| if arrived.as_mut().is_none_or(|arrived| arrived.add(bytes)) { Ok(()) } else { Err(full()) };
        let bytes = body::read(body, charge).await?;
        let is_large = bytes.len() >= LARGE_BYTES || body::may_expand(&self.request.headers, &bytes);
        self.wait_for_seat(if is_large { Work::LargeObject } else { Work::Write }).await?;
        Ok(bytes)
    }

    /// For a watch, whose past is as much work as a list: None in this process.
    pub(crate) fn turns_to_catch_up(&self) -> Option<(Seats, Flow)> {
        self.request.peer.map(|from| (self.control.fairness.catching_up.clone(), flow(&self.request.caller, from, &self.request.headers)))
    }

    /// To be called with what the client is going to be sent, while the request has its seat.
    pub(crate) fn unsent(&self, chunks: Chunks) -> Chunks {
        match (self.seat.get().filter(|_| chunks.bytes() > CHUNK_BYTES), &self.request.connection) {
            (Some(place), Some(connection)) => {
                place.unsent.hold(sender(&self.request.caller), chunks.flat_map(response_budget::split).collect(), connection.clone())
            }
            _ => chunks,
        }
    }

    /// The same for a finished answer; a stream stays as it is.
    pub(crate) async fn unsent_response(&self, response: Response<Body>) -> Response<Body> {
        if self.seat.get().is_none() || response.body().size_hint().exact().is_none_or(|bytes| bytes <= CHUNK_BYTES as u64) {
            return response;
        }
        let (mut parts, body) = response.into_parts();
        // A body of known length is in memory already.
        let chunks: Vec<Bytes> = body.into_data_stream().filter_map(|chunk| ready(chunk.ok())).collect().await;
        let chunks = self.unsent(chunks.into_iter().collect());
        parts.headers.insert(CONTENT_LENGTH, chunks.bytes().into());
        Response::from_parts(parts, Body::from_stream(stream::iter(chunks).then(|chunk| in_turn(chunk).map(Ok::<_, Infallible>))))
    }

    /// It is kept until the request is answered.
    async fn wait_for_seat(&self, work: Work) -> Outcome<()> {
        let work = self.heavy.unwrap_or(work);
        if let Some(seat) = self.control.fairness.seat(self.request.peer, &self.request.caller, &self.request.headers, work).await? {
            // A request asks once, so there is none yet.
            let _ = self.seat.set(seat);
        }
        if matches!(work, Work::LargeObject | Work::LargeDeletion) {
            offload::from_now_on().await;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::{Arc, Mutex, OnceLock};

    use futures::future::join_all;
    use piecework_json::json;

    use super::*;
    use crate::{
        request::Origin,
        tests::{CONFIGMAPS, request, server, version_of},
        transport::pipeline::handle,
    };
    use crate::{request::RequestInfo, transport::pipeline::Pipeline};

    fn client(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    async fn ask_as_client(pipeline: &Arc<Pipeline>, method: &str, path: &str, body: &str) -> Response<Body> {
        let caller = Some(Arc::new(Identity::new("admin", &["system:masters"])));
        let origin = Origin { caller, peer: Some(client(1)), ..Origin::default() };
        handle(Arc::clone(pipeline), origin, request(method, path, &[], body.to_owned())).await
    }

    fn all_of(seats: &Seats) -> Vec<Seat> {
        std::iter::from_fn(|| seats.take(&[0; 3]).now_or_never()).collect()
    }

    #[tokio::test]
    async fn users_take_turns_and_so_do_their_programs() {
        let fairness = Fairness::default();
        let mut taken = all_of(&fairness.writes);
        let order = Mutex::new(Vec::new());
        let ask = |(user, program, port): (&'static str, &'static str, u16)| {
            let (fairness, order) = (&fairness, &order);
            async move {
                let headers = HeaderMap::from_iter([(USER_AGENT, program.parse().unwrap())]);
                let _seat = fairness.seat(Some(client(port)), &Identity::new(user, &[]), &headers, Work::Write).await.unwrap();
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
        assert_eq!(all_of(&fairness.writes).len(), SEATS);
    }

    #[tokio::test]
    async fn more_are_refused() {
        let fairness = Fairness::default();
        let _taken = all_of(&fairness.reads);
        let (admin, node) = (Identity::new("admin", &["system:masters"]), Identity::new("system:node:n", &["system:nodes"]));
        let headers = HeaderMap::new();
        let ask = |from, caller, work| fairness.seat(from, caller, &headers, work).boxed();
        let mut waiting: Vec<_> = (0..WAITING_REQUESTS).map(|_| ask(Some(client(1)), &admin, Work::Read)).collect();
        assert!(waiting.iter_mut().all(|one| one.now_or_never().is_none()));
        let Err(Failure::Status(refusal)) = ask(Some(client(1)), &admin, Work::Read).await else { panic!("not refused") };
        assert_eq!((refusal.code, refusal.details.unwrap().retry_after_seconds), (429, Some(FULL_RETRY_SECONDS)));
        // Somebody else may wait. What this process itself asks needs no seat, and writes and nodes have their own.
        assert!(ask(Some(client(2)), &admin, Work::Read).now_or_never().is_none());
        assert!(matches!(ask(None, &admin, Work::Read).await, Ok(None)));
        assert!(matches!(ask(None, &admin, Work::LargeObject).await, Ok(Some(_))));
        assert!(matches!(ask(Some(client(2)), &admin, Work::Write).await, Ok(Some(_))));
        assert!(matches!(ask(Some(client(2)), &node, Work::Read).await, Ok(Some(_))));
    }

    #[tokio::test]
    async fn only_what_is_large_waits_for_its_like() {
        let server = server().await;
        let large = json!({"metadata": {"name": "large"}, "data": {"a": "x".repeat(LARGE_LIST_BYTES)}});
        let small = json!({"metadata": {"name": "small"}});
        server.post(CONFIGMAPS, &small).await.expect(201);
        let version = server.post(CONFIGMAPS, &large).await.expect(201)["metadata"]["resourceVersion"].as_str().unwrap().to_owned();
        let (large, small, elsewhere) = (large.to_string(), small.to_string(), "/api/v1/namespaces/kube-system/configmaps");
        tokio::time::pause();
        // (method, path, body, the seats that it needs)
        let rows = [
            ("GET", CONFIGMAPS.to_owned(), "", "lists"),
            ("GET", "/api/v1/configmaps?limit=500".to_owned(), "", "lists"),
            ("GET", format!("{CONFIGMAPS}?watch=true"), "", "lists"),
            ("GET", format!("{CONFIGMAPS}?watch=true&resourceVersion={version}"), "", ""),
            ("GET", format!("{CONFIGMAPS}?fieldSelector=metadata.name%3Dsmall"), "", ""),
            ("GET", elsewhere.to_owned(), "", ""),
            ("GET", format!("{elsewhere}?resourceVersion={version}&resourceVersionMatch=Exact"), "", "lists"),
            ("GET", format!("{CONFIGMAPS}/large"), "", "objects"),
            ("GET", format!("{CONFIGMAPS}/small"), "", ""),
            ("DELETE", format!("{CONFIGMAPS}/large?dryRun=All"), "", "objects"),
            ("POST", format!("{elsewhere}?dryRun=All"), &large, "objects"),
            ("POST", format!("{elsewhere}?dryRun=All"), &small, ""),
            ("DELETE", format!("{CONFIGMAPS}?dryRun=All"), "", "deletions"),
            ("DELETE", format!("{elsewhere}?dryRun=All"), "", ""),
        ];
        let Fairness { large_lists, large_objects, large_deletions, .. } = &server.api.pipeline.flow_control.fairness;
        for (which, seats) in [("lists", large_lists), ("objects", large_objects), ("deletions", large_deletions)] {
            let _taken = all_of(seats);
            for (method, path, body, needed) in &rows {
                let code = ask_as_client(&server.api.pipeline, method, path, body).await.status();
                assert!(if *needed == which { code == 429 } else { code.is_success() }, "{method} {path} without {which}: {code}");
            }
        }
    }

    #[tokio::test]
    async fn a_long_past_is_read_in_turn_and_the_present_at_once() {
        let server = server().await;
        let large = |name| json!({"metadata": {"name": name}, "data": {"a": "x".repeat(LARGE_BYTES)}});
        let version = version_of(&server.post(CONFIGMAPS, &large("past")).await.expect(201));
        let taken = all_of(&server.api.pipeline.flow_control.fairness.catching_up);
        let watch = async |after| {
            let path = format!("{CONFIGMAPS}?watch=true&resourceVersion={after}");
            ask_as_client(&server.api.pipeline, "GET", &path, "").await.into_body().into_data_stream()
        };
        let (mut behind, mut up_to_date) = (watch(version - 1).await, watch(version).await);
        server.post(CONFIGMAPS, &large("present")).await.expect(201);
        assert!(up_to_date.next().await.is_some());
        tokio::time::pause();
        assert!(tokio::time::timeout(SEAT_PATIENCE / 2, behind.next()).await.is_err());
        drop(taken);
        assert!(behind.next().await.is_some());
    }

    #[tokio::test]
    async fn nodes_write_while_others_fill_the_room_for_bodies() {
        let server = server().await;
        let flow_control = &server.api.pipeline.flow_control;
        let _others: Vec<_> = (1..usize::BITS)
            .map(|number| {
                let mut body = flow_control.fairness.arrived.begin(&Identity::new(format!("other-{number}"), &[]));
                assert!(body.add(crate::flow_control::body_budget::WAITING_BYTES >> number));
                body
            })
            .collect();
        for (caller, fine) in [(Identity::new("ann", &[]), false), (Identity::new("system:node:n", &["system:nodes"]), true)] {
            let request = RequestInfo { caller: Arc::new(caller), peer: Some(client(1)), ..RequestInfo::default() };
            let result = flow_control.throttle(&request, &OnceLock::new()).read(Body::from("{}")).await;
            assert_eq!(result.is_ok(), fine, "{}", request.caller.user);
        }
    }
}
