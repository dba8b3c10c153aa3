//! Limits concurrent network requests with fair queuing.
//!
//! As in Kubernetes API Priority and Fairness, a request holds a seat while it executes. Seats are
//! granted round-robin by user, then client, then connection. A full queue or a timeout results in
//! 429 with `Retry-After`. A user with too many unread responses gets no seat (see
//! `response_budget`).
//!
//! There are separate pools for nodes, which must not appear lost under load; for reads, which
//! never wait for the disk or a quota lock; and for large lists, objects and collection deletes,
//! which are CPU-bound. History requests have their own, so that a hung archive blocks no others.
//!
//! Health checks, streams and watches that have caught up need no seat. In-process components need
//! one only for large objects.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::ready, stream};
use http::{
    HeaderMap, Response,
    header::{CONTENT_LENGTH, USER_AGENT},
};
use http_body::Body as _;
use piecework_api::{custom, status::Status};
use piecework_fairness::{Seats, flow_id};
use piecework_store::Store;

use super::{
    Throttle,
    body_budget::{BodyBudget, BodyReservation, sender_key},
    response_budget::{self, ResponseBudget},
    suspension::RequestSeat,
};
use crate::{
    codec::{
        body,
        chunks::{CHUNK_BYTES, Chunks, yield_if_full},
    },
    error::{ApiError, ApiResult, OVERLOAD_RETRY_SECONDS},
    identity::{Identity, node_name},
    offload::{self, LARGE_BYTES, MAX_OFFLOADED_TASKS},
    request::{connection::ClientId, path::RequestTarget, verb::Verb},
    storage::keys,
    strategy::KindStrategy,
};

/// Size of each of the write, read, node and history pools. Large enough for group commit.
pub const SEATS: usize = 64;
/// Concurrent writes of custom objects and definitions. Each may occupy a blocking thread.
pub const CUSTOM_WRITE_SEATS: usize = 16;
/// Stored size in bytes from which a list counts as large: roughly ten milliseconds of work.
pub const LARGE_LIST_BYTES: usize = 256 << 10;
/// Concurrent large lists. Hosts with more than four CPUs get one per two CPUs.
pub const LARGE_LIST_SEATS: usize = 2;
/// Seats for large objects, and separately for large collection deletes, per large-list seat. They
/// get more because they also wait for the disk.
pub const LARGE_WRITES_PER_LIST: usize = 2;
/// Queue length beyond which only connections with no queued request may enqueue.
pub const MAX_QUEUED_REQUESTS: usize = 4096;
/// How long a request waits for a seat: a quarter of the request timeout, as upstream.
pub const SEAT_TIMEOUT: Duration = Duration::from_secs(15);

/// The seat pools and memory budgets of a server.
pub(crate) struct Fairness {
    reads: Seats,
    large_lists: Seats,
    large_objects: Seats,
    large_deletions: Seats,
    watch_catch_up: Seats,
    writes: Seats,
    custom_writes: Seats,
    nodes: Seats,
    history: Seats,
    body_budget: BodyBudget,
    node_body_budget: BodyBudget,
    /// Separate from other responses, because a single list can exhaust a budget.
    pub(crate) list_budget: ResponseBudget,
    pub(crate) object_budget: ResponseBudget,
}

/// A request's seat and the budget that its response is charged to.
pub(crate) struct RequestPermit {
    _seat: Arc<RequestSeat>,
    budget: ResponseBudget,
}

impl Default for Fairness {
    fn default() -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        // Any more would run on the shared worker threads.
        let lists = (cpus / 2).clamp(LARGE_LIST_SEATS, MAX_OFFLOADED_TASKS);
        Fairness {
            reads: Seats::new(SEATS),
            large_lists: Seats::new(lists),
            large_objects: Seats::new(lists * LARGE_WRITES_PER_LIST),
            large_deletions: Seats::new(lists * LARGE_WRITES_PER_LIST),
            watch_catch_up: Seats::new(lists),
            writes: Seats::new(SEATS),
            custom_writes: Seats::new(CUSTOM_WRITE_SEATS),
            nodes: Seats::new(SEATS),
            history: Seats::new(SEATS),
            body_budget: BodyBudget::default(),
            node_body_budget: BodyBudget::default(),
            list_budget: ResponseBudget::default(),
            object_budget: ResponseBudget::default(),
        }
    }
}

/// The cost class of a request, which selects its seat pool.
#[derive(Clone, Copy)]
pub(crate) enum WorkClass {
    Read,
    Write,
    /// Compiles or evaluates rules and patterns, which can take long even for a small object.
    CustomWrite,
    LargeList,
    /// The body or the stored object is large, or the body may expand.
    LargeObject,
    /// A collection delete. It can take a minute and must not block lists or objects.
    LargeDeletion,
    /// Waits for the history archive.
    History,
}

/// A fair-queuing key: user, client, connection.
///
/// Queuing by connection alone would favor HTTP/1.1 clients, which open many. Queuing by user alone
/// would put a `kubectl get` behind a script with the same kubeconfig.
pub(crate) type Flow = [u64; 3];

fn build_flow(caller: &Identity, peer: SocketAddr, headers: &HeaderMap) -> Flow {
    [sender_key(caller), client_key(peer, headers), peer.port().into()]
}

fn client_key(peer: SocketAddr, headers: &HeaderMap) -> u64 {
    flow_id((peer.ip(), headers.get(USER_AGENT)))
}

fn overload_error() -> ApiError {
    Status::too_many_requests("Too many requests, please try again later.", OVERLOAD_RETRY_SECONDS)
        .into()
}

impl Fairness {
    /// Waits for a seat. `peer` is `None` for in-process components, which are never rejected. They
    /// need a seat only for large objects and custom writes, so that a user cannot saturate the
    /// CPUs through the controllers.
    async fn acquire(
        &self,
        peer: Option<SocketAddr>,
        caller: &Identity,
        headers: &HeaderMap,
        work: WorkClass,
    ) -> ApiResult<Option<RequestPermit>> {
        let Some(peer) = peer else {
            let pool = match work {
                WorkClass::LargeObject => &self.large_objects,
                WorkClass::CustomWrite => &self.custom_writes,
                _ => return Ok(None),
            };
            let flow = [0, sender_key(caller), 0];
            return Ok(Some(RequestPermit {
                _seat: RequestSeat::register(pool.acquire(&flow).await, pool, flow),
                budget: self.object_budget.clone(),
            }));
        };
        let seats = match work {
            WorkClass::History => &self.history,
            WorkClass::CustomWrite => &self.custom_writes,
            _ if node_name(caller).is_some() => &self.nodes,
            WorkClass::Read => &self.reads,
            WorkClass::LargeList => &self.large_lists,
            WorkClass::LargeObject => &self.large_objects,
            WorkClass::LargeDeletion => &self.large_deletions,
            WorkClass::Write => &self.writes,
        };
        let budget = if matches!(work, WorkClass::LargeList | WorkClass::LargeDeletion) {
            &self.list_budget
        } else {
            &self.object_budget
        };
        let flow @ [user, ..] = build_flow(caller, peer, headers);
        // Light users are not rejected because of heavy ones. Also, a queued connection costs no
        // CPU, whereas a rejected one may retry immediately.
        if seats.is_congested_for(&flow, MAX_QUEUED_REQUESTS) {
            return Err(overload_error());
        }
        let permit = async {
            loop {
                // Check the budget after acquiring the seat, because earlier requests may have used
                // it up.
                let seat = seats.acquire(&flow).await;
                if budget.admits(user) {
                    let seat = RequestSeat::register(seat, seats, flow);
                    return RequestPermit { _seat: seat, budget: budget.clone() };
                }
                drop(seat);
                budget.wait_for_capacity(user).await;
            }
        };
        tokio::time::timeout(SEAT_TIMEOUT, permit).await.map(Some).map_err(|_| overload_error())
    }
}

impl Throttle<'_> {
    /// Returns the user and client that sent the request.
    pub(crate) fn client_id(&self) -> ClientId {
        [
            sender_key(&self.request.caller),
            self.request.peer.map_or(0, |peer| client_key(peer, &self.request.headers)),
        ]
    }

    /// Records the connection's owner and whether the request targets large data. Call it after
    /// authorization.
    pub(crate) fn classify(&mut self, store: &dyn Store, target: &RequestTarget, verb: Verb) {
        if let Some(connection) = &self.request.connection {
            connection.set_owner(|| self.client_id());
        }
        let RequestTarget::Resource(path) = target else { return };
        let key = |name| keys::build_key(&path.kind, path.namespace.as_deref(), name);
        self.work_override = match path.name.as_deref() {
            _ if KindStrategy::for_kind(&path.kind).served_from_archive => Some(WorkClass::History),
            Some(name) if store.size(&key(name)) >= LARGE_BYTES => Some(WorkClass::LargeObject),
            None if verb == Verb::DeleteCollection
                && store.usage(&key("")).in_directory >= LARGE_LIST_BYTES =>
            {
                Some(WorkClass::LargeDeletion)
            }
            _ if matches!(verb, Verb::Create | Verb::Update | Verb::Patch)
                && (path.kind.custom().is_some() || path.kind.group == custom::GROUP) =>
            {
                Some(WorkClass::CustomWrite)
            }
            _ => None,
        };
    }

    /// Waits for a seat to read an object or a document.
    pub(crate) async fn acquire_read_seat(&self) -> ApiResult<()> {
        self.wait_for_seat(WorkClass::Read).await
    }

    /// Waits for a seat to list a collection. `bytes` is the stored size that may be scanned.
    pub(crate) async fn acquire_list_seat(&self, bytes: usize) -> ApiResult<()> {
        self.wait_for_seat(if bytes < LARGE_LIST_BYTES {
            WorkClass::Read
        } else {
            WorkClass::LargeList
        })
        .await
    }

    /// Reads the whole body and then waits for a seat, so that a slow sender does not hold one.
    pub(crate) async fn read_body(&self, body: Body) -> ApiResult<Bytes> {
        let (bytes, _reservation) = self.buffer_body(body).await?;
        let is_large =
            bytes.len() >= LARGE_BYTES || body::may_expand(&self.request.headers, &bytes);
        self.wait_for_seat(if is_large { WorkClass::LargeObject } else { WorkClass::Write })
            .await?;
        Ok(bytes)
    }

    /// Reads the whole body, which counts against the body budget while the reservation is held.
    pub(crate) async fn buffer_body(
        &self,
        body: Body,
    ) -> ApiResult<(Bytes, Option<BodyReservation<'_>>)> {
        let fairness = &self.control.fairness;
        // Nodes have their own budget, so that other clients cannot block heartbeats.
        let budget = if node_name(&self.request.caller).is_some() {
            &fairness.node_body_budget
        } else {
            &fairness.body_budget
        };
        let mut reservation = self.request.peer.map(|_| budget.reserve(&self.request.caller));
        let charge = |bytes| {
            if reservation.as_mut().is_none_or(|reservation| reservation.add(bytes)) {
                Ok(())
            } else {
                Err(overload_error())
            }
        };
        let bytes = body::read(body, charge).await?;
        Ok((bytes, reservation))
    }

    /// Returns the pool and flow for replaying watch history, which costs as much as a list.
    /// Returns `None` for in-process requests.
    pub(crate) fn catch_up_queue(&self) -> Option<(Seats, Flow)> {
        self.request.peer.map(|peer| {
            (
                self.control.fairness.watch_catch_up.clone(),
                build_flow(&self.request.caller, peer, &self.request.headers),
            )
        })
    }

    /// Charges `chunks` to the response budget. Call it while the request holds its seat.
    pub(crate) fn track_chunks(&self, chunks: Chunks) -> Chunks {
        match (self.seat.get().filter(|_| chunks.bytes() > CHUNK_BYTES), &self.request.connection) {
            (Some(permit), Some(connection)) => permit.budget.hold(
                sender_key(&self.request.caller),
                chunks.flat_map(response_budget::split).collect(),
                connection.clone(),
            ),
            _ => chunks,
        }
    }

    /// Like `track_chunks`, for a complete response. Streams are passed through.
    pub(crate) async fn track_response(&self, response: Response<Body>) -> Response<Body> {
        if self.seat.get().is_none()
            || response.body().size_hint().exact().is_none_or(|bytes| bytes <= CHUNK_BYTES as u64)
        {
            return response;
        }
        let (mut parts, body) = response.into_parts();
        // A body of known length is in memory already.
        let chunks: Vec<Bytes> =
            body.into_data_stream().filter_map(|chunk| ready(chunk.ok())).collect().await;
        let chunks = self.track_chunks(chunks.into_iter().collect());
        parts.headers.insert(CONTENT_LENGTH, chunks.bytes().into());
        Response::from_parts(
            parts,
            Body::from_stream(
                stream::iter(chunks).then(|chunk| yield_if_full(chunk).map(Ok::<_, !>)),
            ),
        )
    }

    /// Acquires a seat, which is held until the response is ready.
    async fn wait_for_seat(&self, work: WorkClass) -> ApiResult<()> {
        let work = match (self.work_override, work) {
            (None, _) | (Some(WorkClass::CustomWrite), WorkClass::LargeObject) => work,
            (Some(other), _) => other,
        };
        if let Some(seat) = self
            .control
            .fairness
            .acquire(self.request.peer, &self.request.caller, &self.request.headers, work)
            .await?
        {
            // A request acquires at most one seat, so this cannot fail.
            let _ = self.seat.set(seat);
        }
        if matches!(
            work,
            WorkClass::LargeObject | WorkClass::LargeDeletion | WorkClass::CustomWrite
        ) {
            offload::enable().await;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::{Arc, OnceLock};

    use futures::future::join_all;
    use parking_lot::Mutex;
    use piecework_json::json;

    use super::*;
    use crate::{
        request::{RequestInfo, RequestOrigin},
        tests::{CONFIGMAPS, parse_resource_version, request, server},
        transport::pipeline::{Pipeline, handle},
    };

    fn client(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    async fn send_as_client(
        pipeline: &Arc<Pipeline>,
        method: &str,
        path: &str,
        body: &str,
    ) -> Response<Body> {
        let caller = Some(Arc::new(Identity::new("admin", &["system:masters"])));
        let origin = RequestOrigin { caller, peer: Some(client(1)), ..RequestOrigin::default() };
        handle(Arc::clone(pipeline), origin, request(method, path, &[], body.to_owned())).await
    }

    fn take_all(seats: &Seats) -> Vec<piecework_fairness::Seat> {
        std::iter::from_fn(|| seats.acquire(&[0; 3]).now_or_never()).collect()
    }

    #[tokio::test]
    async fn queues_fairly_by_user_and_client() {
        let fairness = Fairness::default();
        let mut taken = take_all(&fairness.writes);
        let order = Mutex::new(Vec::new());
        let acquire = |(user, user_agent, port): (&'static str, &'static str, u16)| {
            let fairness = &fairness;
            let order = &order;
            async move {
                let headers = HeaderMap::from_iter([(USER_AGENT, user_agent.parse().unwrap())]);
                let _seat = fairness
                    .acquire(
                        Some(client(port)),
                        &Identity::new(user, &[]),
                        &headers,
                        WorkClass::Write,
                    )
                    .await
                    .unwrap();
                order.lock().push(port);
            }
        };
        let script = [1, 1, 2, 3].map(|port| ("ann", "script", port));
        let others = [("ann", "kubectl", 4), ("bob", "script", 5), ("bob", "script", 6)];
        let mut pending = join_all(script.into_iter().chain(others).map(acquire));
        assert!((&mut pending).now_or_never().is_none());
        taken.pop();
        pending.await;
        assert_eq!(*order.lock(), [1, 5, 4, 6, 2, 3, 1]);
        drop(taken);
        assert_eq!(take_all(&fairness.writes).len(), SEATS);
    }

    #[tokio::test]
    async fn rejects_when_queue_is_full() {
        let fairness = Fairness::default();
        let _taken = take_all(&fairness.reads);
        let admin = Identity::new("admin", &["system:masters"]);
        let node = Identity::new("system:node:n", &["system:nodes"]);
        let headers = HeaderMap::new();
        let acquire = |peer, caller, work| fairness.acquire(peer, caller, &headers, work).boxed();
        let mut waiting: Vec<_> = (0..MAX_QUEUED_REQUESTS)
            .map(|_| acquire(Some(client(1)), &admin, WorkClass::Read))
            .collect();
        assert!(waiting.iter_mut().all(|future| future.now_or_never().is_none()));
        let Err(ApiError::Status(status)) = acquire(Some(client(1)), &admin, WorkClass::Read).await
        else {
            panic!("expected a rejection")
        };
        assert_eq!(
            (status.code, status.details.unwrap().retry_after_seconds),
            (429, Some(OVERLOAD_RETRY_SECONDS))
        );
        // Another connection may still queue. In-process reads need no seat, and writes and nodes
        // have separate pools.
        assert!(acquire(Some(client(2)), &admin, WorkClass::Read).now_or_never().is_none());
        assert!(matches!(acquire(None, &admin, WorkClass::Read).await, Ok(None)));
        assert!(matches!(acquire(None, &admin, WorkClass::LargeObject).await, Ok(Some(_))));
        assert!(matches!(acquire(Some(client(2)), &admin, WorkClass::Write).await, Ok(Some(_))));
        assert!(matches!(acquire(Some(client(2)), &node, WorkClass::Read).await, Ok(Some(_))));
    }

    #[tokio::test]
    async fn large_requests_use_their_own_pools() {
        let server = server().await;
        let large =
            json!({"metadata": {"name": "large"}, "data": {"a": "x".repeat(LARGE_LIST_BYTES)}});
        let small = json!({"metadata": {"name": "small"}});
        server.post(CONFIGMAPS, &small).await.expect(201);
        let version =
            server.post(CONFIGMAPS, &large).await.expect(201)["metadata"]["resourceVersion"]
                .as_str()
                .unwrap()
                .to_owned();
        let large = large.to_string();
        let small = small.to_string();
        let other_namespace = "/api/v1/namespaces/kube-system/configmaps";
        tokio::time::pause();
        // (method, path, body, required pool)
        let rows = [
            ("GET", CONFIGMAPS.to_owned(), "", "lists"),
            ("GET", "/api/v1/configmaps?limit=500".to_owned(), "", "lists"),
            ("GET", format!("{CONFIGMAPS}?watch=true"), "", "lists"),
            ("GET", format!("{CONFIGMAPS}?watch=true&resourceVersion={version}"), "", ""),
            ("GET", format!("{CONFIGMAPS}?fieldSelector=metadata.name%3Dsmall"), "", ""),
            ("GET", other_namespace.to_owned(), "", ""),
            (
                "GET",
                format!("{other_namespace}?resourceVersion={version}&resourceVersionMatch=Exact"),
                "",
                "lists",
            ),
            ("GET", format!("{CONFIGMAPS}/large"), "", "objects"),
            ("GET", format!("{CONFIGMAPS}/small"), "", ""),
            ("DELETE", format!("{CONFIGMAPS}/large?dryRun=All"), "", "objects"),
            ("POST", format!("{other_namespace}?dryRun=All"), &large, "objects"),
            ("POST", format!("{other_namespace}?dryRun=All"), &small, ""),
            ("DELETE", format!("{CONFIGMAPS}?dryRun=All"), "", "deletions"),
            ("DELETE", format!("{other_namespace}?dryRun=All"), "", ""),
        ];
        let Fairness { large_lists, large_objects, large_deletions, .. } =
            &server.api.pipeline.flow_control.fairness;
        for (pool, seats) in
            [("lists", large_lists), ("objects", large_objects), ("deletions", large_deletions)]
        {
            let _taken = take_all(seats);
            for (method, path, body, needed) in &rows {
                let code = send_as_client(&server.api.pipeline, method, path, body).await.status();
                assert!(
                    if *needed == pool { code == 429 } else { code.is_success() },
                    "{method} {path} without {pool}: {code}"
                );
            }
        }
    }

    #[tokio::test]
    async fn watch_history_is_queued_but_live_events_are_not() {
        let server = server().await;
        let large =
            |name| json!({"metadata": {"name": name}, "data": {"a": "x".repeat(LARGE_BYTES)}});
        let version =
            parse_resource_version(&server.post(CONFIGMAPS, &large("past")).await.expect(201));
        let taken = take_all(&server.api.pipeline.flow_control.fairness.watch_catch_up);
        let watch = async |after| {
            let path = format!("{CONFIGMAPS}?watch=true&resourceVersion={after}");
            send_as_client(&server.api.pipeline, "GET", &path, "")
                .await
                .into_body()
                .into_data_stream()
        };
        let mut behind = watch(version - 1).await;
        let mut up_to_date = watch(version).await;
        server.post(CONFIGMAPS, &large("present")).await.expect(201);
        assert!(up_to_date.next().await.is_some());
        tokio::time::pause();
        assert!(tokio::time::timeout(SEAT_TIMEOUT / 2, behind.next()).await.is_err());
        drop(taken);
        assert!(behind.next().await.is_some());
    }

    #[tokio::test]
    async fn nodes_can_write_when_body_budget_is_exhausted() {
        let server = server().await;
        let flow_control = &server.api.pipeline.flow_control;
        let _others: Vec<_> = (1..usize::BITS)
            .map(|number| {
                let mut body = flow_control
                    .fairness
                    .body_budget
                    .reserve(&Identity::new(format!("other-{number}"), &[]));
                assert!(body.add(crate::flow_control::body_budget::BODY_BUDGET_BYTES >> number));
                body
            })
            .collect();
        for (caller, expected) in [
            (Identity::new("ann", &[]), false),
            (Identity::new("system:node:n", &["system:nodes"]), true),
        ] {
            let request = RequestInfo {
                caller: Arc::new(caller),
                peer: Some(client(1)),
                ..RequestInfo::default()
            };
            let result =
                flow_control.throttle(&request, &OnceLock::new()).read_body(Body::from("{}")).await;
            assert_eq!(result.is_ok(), expected, "{}", request.caller.user);
        }
    }
}
