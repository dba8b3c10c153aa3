//! The simulated network between clients and the API server, where request faults are injected.
//!
//! Requests are never modified, and a server that has crashed sends no further data.

use std::{
    collections::{BTreeMap, VecDeque},
    future::Future as _,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::Poll,
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderValue, Method, Request, Response, StatusCode, request::Parts};
use http_body_util::BodyExt;
use parking_lot::{Mutex, MutexGuard};
use piecework_apiserver::{ApiServer, Identity};
use serde_json::json;
use tokio::{
    sync::{SetOnce, mpsc},
    time::{Instant, sleep},
};
use tower::{BoxError, ServiceExt};

use crate::{
    clock::SimulatedClock,
    cluster::Component,
    faults::{FaultKind, Faults, RequestKind},
    journal::Journal,
    random::Random,
};

/// Possible downtimes, in milliseconds, of a component that crashes during a request.
const DOWNTIMES_MS: [u64; 4] = [5, 400, 4000, 40_000];
/// How long a request hangs before it fails because of a crash or a partition.
const HANG_DURATION: Duration = Duration::from_secs(1);

/// Requests per second that may have zero latency; further ones take `BUSY_LATENCY`. Otherwise a
/// stale leader and its successor could undo each other's work forever, because simulated time
/// would never advance to expire the lease.
const MAX_INSTANT_REQUESTS: u32 = 2000;
const BUSY_LATENCY: Duration = Duration::from_millis(50);

/// A running server, and a signal that is set when it crashes.
#[derive(Clone)]
pub struct RunningServer {
    pub server: ApiServer,
    pub down: Arc<SetOnce<()>>,
}

/// The network state shared by all clients.
pub struct Network {
    current_server: Mutex<Option<RunningServer>>,
    pub faults: Mutex<Faults>,
    pub clock: SimulatedClock,
    pub journal: Journal,
    /// Crashes triggered by requests, with the downtime in milliseconds.
    crashes: mpsc::UnboundedSender<(Component, u64)>,
    /// A signal per client that is set while the client is partitioned.
    partitions: Mutex<BTreeMap<&'static str, Arc<SetOnce<()>>>>,
    /// The start and request count of the current one-second window.
    rate_window: Mutex<(Instant, u32)>,
    /// Creations of Pods that reached the server, but whose response was not read.
    unconfirmed_pods: AtomicUsize,
}

/// The connection of one component instance. It is cut permanently when the component crashes.
pub struct Link {
    client: &'static str,
    network: Arc<Network>,
    alive: AtomicBool,
    has_faults: bool,
}

impl Network {
    /// Creates the network and a receiver for the crashes that requests trigger.
    pub fn new(
        faults: Faults,
        clock: SimulatedClock,
        journal: Journal,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<(Component, u64)>) {
        // Unbounded: one entry per injected crash.
        let (crashes, crash_requests) = mpsc::unbounded_channel();
        let network = Network {
            current_server: Mutex::new(None),
            faults: Mutex::new(faults),
            clock,
            journal,
            crashes,
            partitions: Mutex::default(),
            rate_window: Mutex::new((Instant::now(), 0)),
            unconfirmed_pods: AtomicUsize::new(0),
        };
        (Arc::new(network), crash_requests)
    }

    /// Returns whether a Pod may have been created without its controller's knowledge.
    pub fn has_unconfirmed_pods(&self) -> bool {
        self.unconfirmed_pods.load(Ordering::Relaxed) > 0
    }

    /// Confirms the creation of a Pod once its client has read `body` to the end.
    fn confirm_pod_after(self: Arc<Self>, body: Body) -> Body {
        let end = stream::once(async move {
            self.unconfirmed_pods.fetch_sub(1, Ordering::Relaxed);
            Ok::<_, axum::Error>(Bytes::new())
        });
        Body::from_stream(body.into_data_stream().chain(end))
    }

    /// Counts a request and returns its minimum latency.
    fn record_request(&self) -> Duration {
        let mut rate_window = self.rate_window.lock();
        let now = Instant::now();
        *rate_window = if now.duration_since(rate_window.0) < Duration::from_secs(1) {
            (rate_window.0, rate_window.1 + 1)
        } else {
            (now, 0)
        };
        if rate_window.1 < MAX_INSTANT_REQUESTS { Duration::ZERO } else { BUSY_LATENCY }
    }

    fn partition_signal(&self, client: &'static str) -> Arc<SetOnce<()>> {
        Arc::clone(self.partitions.lock().entry(client).or_default())
    }

    /// Disconnects a client until [`Self::reconnect`].
    pub fn partition(&self, client: &'static str) {
        // The client may already be partitioned.
        let _ = self.partition_signal(client).set(());
    }

    /// Ends the client's partition, if it has one.
    pub fn reconnect(&self, client: &'static str) {
        let mut partitions = self.partitions.lock();
        if partitions.get(client).is_some_and(|partition_signal| partition_signal.initialized()) {
            partitions.remove(client);
        }
    }

    /// Routes all further requests to `server`.
    pub fn serve(&self, server: ApiServer) {
        *self.current_server() = Some(RunningServer { server, down: Arc::new(SetOnce::new()) });
    }

    /// Breaks every connection.
    pub fn take_down(&self) {
        if let Some(current_server) = self.current_server().take() {
            // Set only here, once per server.
            let _ = current_server.down.set(());
        }
    }

    fn current_server(&self) -> MutexGuard<'_, Option<RunningServer>> {
        self.current_server.lock()
    }

    /// Locks and returns the fault state.
    pub fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock()
    }

    /// Creates a client for one component instance. Without `has_faults`, only server crashes
    /// affect it.
    pub fn client(
        self: &Arc<Self>,
        client: &'static str,
        has_faults: bool,
    ) -> (kube::Client, Arc<Link>) {
        let link = Arc::new(Link {
            client,
            network: Arc::clone(self),
            alive: AtomicBool::new(true),
            has_faults,
        });
        let service_link = Arc::clone(&link);
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            Arc::clone(&service_link).send(request)
        });
        (kube::Client::new(service, "default"), link)
    }
}

fn classify_request(parts: &Parts) -> RequestKind {
    let query = parts.uri.query().unwrap_or_default();
    match parts.method {
        Method::GET if query.contains("watch=true") => RequestKind::Watch,
        // Lists are recognized by their query parameters.
        Method::GET if query.contains("limit=") || query.contains("labelSelector=") => {
            RequestKind::List
        }
        Method::GET => RequestKind::Read,
        Method::PUT | Method::PATCH => RequestKind::Update,
        _ => RequestKind::Write,
    }
}

fn connection_reset(reason: &str) -> BoxError {
    std::io::Error::new(std::io::ErrorKind::ConnectionReset, format!("simulated: {reason}")).into()
}

fn build_status_response(
    code: StatusCode,
    reason: &str,
    retry_after: Option<u64>,
) -> Response<Body> {
    let document = json!({
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Failure",
        "code": code.as_u16(),
        "reason": reason,
        "message": format!("simulated {reason}"),
        "details": {"retryAfterSeconds": retry_after.unwrap_or(0)},
    });
    let mut response = Response::new(Body::from(document.to_string()));
    *response.status_mut() = code;
    response.headers_mut().insert("content-type", HeaderValue::from_static("application/json"));
    if let Some(seconds) = retry_after {
        response.headers_mut().insert("retry-after", HeaderValue::from(seconds));
    }
    response
}

impl Link {
    /// Blocks all further requests, because the component has crashed.
    pub fn cut(&self) {
        self.alive.store(false, Ordering::Relaxed);
    }

    async fn send(
        self: Arc<Self>,
        request: Request<kube::client::Body>,
    ) -> Result<Response<Body>, BoxError> {
        let (parts, body) = request.into_parts();
        let body =
            body.collect().await.map_err(|error| connection_reset(&error.to_string()))?.to_bytes();
        let request_kind = classify_request(&parts);
        let description = format!("{} {}", parts.method, parts.uri.path());
        if !self.has_faults {
            return self.forward(&parts, &body).await;
        }
        if description.ends_with("/binding") && !self.network.faults().admit_binding() {
            return std::future::pending().await;
        }
        let (fault, mut random) =
            self.network.faults().draw(self.client, request_kind, &description);
        let latency = Duration::from_millis(self.network.faults().draw_latency(&mut random))
            .max(self.network.record_request());
        if !latency.is_zero() {
            sleep(latency).await;
        }
        let Some(kind) = fault else { return self.forward(&parts, &body).await };
        self.network
            .journal
            .record(&self.network.clock, || format!("fault {} {kind} {description}", self.client));
        let pause = Duration::from_millis(random.pick(&[1, 20, 300, 1500, 6000, 20_000]));
        match kind {
            FaultKind::LoseRequest => {
                if random.chance(500) {
                    sleep(pause).await;
                }
                Err(connection_reset("the request was lost"))
            }
            FaultKind::LoseResponse => {
                self.forward(&parts, &body).await?;
                sleep(pause).await;
                Err(connection_reset("the response was lost"))
            }
            FaultKind::DelayRequest => {
                sleep(pause).await;
                self.forward(&parts, &body).await
            }
            FaultKind::DelayResponse | FaultKind::StaleList => {
                let response = self.forward(&parts, &body).await?;
                sleep(pause).await;
                Ok(response)
            }
            FaultKind::Duplicate => {
                self.forward(&parts, &body).await?;
                if random.chance(500) {
                    sleep(pause).await;
                }
                self.forward(&parts, &body).await
            }
            FaultKind::Conflict => {
                Ok(build_status_response(StatusCode::CONFLICT, "Conflict", None))
            }
            FaultKind::TooManyRequests => Ok(build_status_response(
                StatusCode::TOO_MANY_REQUESTS,
                "TooManyRequests",
                Some(random.between(1, 4)),
            )),
            FaultKind::ServerError => {
                Ok(build_status_response(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", None))
            }
            FaultKind::Gone if random.chance(500) => {
                Ok(build_status_response(StatusCode::GONE, "Expired", None))
            }
            FaultKind::Gone => {
                let event = json!({
                    "type": "ERROR",
                    "object": {
                        "kind": "Status",
                        "apiVersion": "v1",
                        "metadata": {},
                        "status": "Failure",
                        "message": "simulated: too old resource version",
                        "reason": "Expired",
                        "code": 410,
                    },
                });
                Ok(Response::new(Body::from(format!("{event}\n"))))
            }
            FaultKind::CutWatch => Ok(self
                .forward(&parts, &body)
                .await?
                .map(|body| interrupt_watch(body, pause, &mut random))),
            FaultKind::CrashControllers | FaultKind::CrashAgent | FaultKind::CrashServer => {
                // Crash before or after the request is executed. Either way there is no response.
                if random.chance(500) {
                    self.forward(&parts, &body).await?;
                }
                // The receiver lives as long as the simulation.
                let component = if kind == FaultKind::CrashServer {
                    Component::Server
                } else {
                    Component::from_client(self.client)
                };
                let _ = self.network.crashes.send((component, random.pick(&DOWNTIMES_MS)));
                sleep(HANG_DURATION).await;
                Err(connection_reset("no response"))
            }
            FaultKind::Partition | FaultKind::ResetHost | FaultKind::ClockJump => {
                Err(connection_reset("not a request fault"))
            }
        }
    }

    /// Forwards a request to the current server. A crash cancels the handler.
    async fn forward(&self, parts: &Parts, body: &Bytes) -> Result<Response<Body>, BoxError> {
        if !self.alive.load(Ordering::Relaxed) {
            return Err(connection_reset("this client's component has crashed"));
        }
        let partition_signal = self.network.partition_signal(self.client);
        if partition_signal.initialized() {
            // A partition drops packets silently.
            sleep(HANG_DURATION).await;
            return Err(connection_reset("no route to the server"));
        }
        let current_server = self.network.current_server().clone();
        let Some(current_server) = current_server else {
            return Err(connection_reset("connection refused"));
        };
        let user = format!("system:piecework:{}", self.client);
        let identity = Identity::new(user, &["system:masters"]);
        let request = Request::from_parts(parts.clone(), Body::from(body.clone()));
        let is_post_to =
            |suffix: &str| parts.method == Method::POST && parts.uri.path().ends_with(suffix);
        if is_post_to("/pods") {
            self.network.unconfirmed_pods.fetch_add(1, Ordering::Relaxed);
        }
        if is_post_to("/attempts") && std::mem::take(&mut self.network.faults().cuts_after_report) {
            self.cut();
        }
        let response = tokio::select! {
            biased;
            _ = current_server.down.wait() => return Err(connection_reset("the server crashed")),
            _ = partition_signal.wait() => return Err(connection_reset("network partition")),
            response = current_server.server.service(identity).oneshot(request) => response?,
        };
        let response =
            response.map(|body| abort_on_disconnect(body, current_server.down, partition_signal));
        if is_post_to("/pods") {
            return Ok(response.map(|body| Arc::clone(&self.network).confirm_pod_after(body)));
        }
        Ok(response)
    }
}

/// Makes a response body fail when the server crashes or the client is partitioned.
fn abort_on_disconnect(
    body: Body,
    down: Arc<SetOnce<()>>,
    partition_signal: Arc<SetOnce<()>>,
) -> Body {
    let chunks = stream::unfold(
        Some((body.into_data_stream(), down, partition_signal)),
        |state| async move {
            let (mut chunks, down, partition_signal) = state?;
            tokio::select! {
                biased;
                _ = down.wait() => Some((Err(connection_reset("the server crashed")), None)),
                _ = partition_signal.wait() => Some(
                    (Err(connection_reset("network partition")), None)
                ),
                chunk = chunks.next() => match chunk? {
                    Ok(chunk) => Some((Ok(chunk), Some((chunks, down, partition_signal)))),
                    Err(error) => Some((Err(error.into()), None)),
                },
            }
        },
    );
    Body::from_stream(chunks)
}

/// Ends a watch after a delay: cleanly, with a reset, or in the middle of a chunk.
fn interrupt_watch(body: Body, after: Duration, random: &mut Random) -> Body {
    let deadline = Instant::now() + after;
    let is_reset = random.chance(600);
    let truncate = random.chance(500);
    let mut chunks = body.into_data_stream();
    let mut timer = Box::pin(tokio::time::sleep_until(deadline));
    let mut pending: VecDeque<Result<Bytes, BoxError>> = VecDeque::new();
    let mut finished = false;
    Body::from_stream(stream::poll_fn(move |context| {
        if let Some(chunk) = pending.pop_front() {
            return Poll::Ready(Some(chunk));
        }
        if finished {
            return Poll::Ready(None);
        }
        if timer.as_mut().poll(context).is_ready() {
            finished = true;
            if is_reset {
                // Deliver only half of the chunk in flight.
                if let (true, Poll::Ready(Some(Ok(chunk)))) =
                    (truncate, chunks.poll_next_unpin(context))
                {
                    pending.push_back(Err(connection_reset(
                        "the watch was cut in the middle of an event",
                    )));
                    return Poll::Ready(Some(Ok(chunk.slice(..chunk.len() / 2))));
                }
                return Poll::Ready(Some(Err(connection_reset("the watch was cut"))));
            }
            return Poll::Ready(None);
        }
        chunks.poll_next_unpin(context).map(|chunk| chunk.map(|chunk| chunk.map_err(Into::into)))
    }))
}
