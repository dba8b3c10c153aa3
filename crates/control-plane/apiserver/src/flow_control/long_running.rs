//! Limits long-running network requests, which hold no seat: watches and streams such as logs,
//! exec, attach, port-forward and proxy (ADR 0031).
//!
//! Only clients that already have many open get 429. The stream limit leaves file descriptors for
//! containers and the store.

use std::{collections::BTreeMap, sync::Arc};

use axum::body::Body;
use http::Response;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use piecework_api::status::Status;

use super::Throttle;
use crate::{
    error::{ApiResult, OVERLOAD_RETRY_SECONDS},
    request::connection::ClientId,
};

/// Number of network watches at which clients that hold many are rejected. At twice this number,
/// the limit applies per user.
pub const MAX_OPEN_WATCHES: usize = 10_000;
/// The corresponding limit for streams. A WebSocket watch also counts as a stream.
pub const MAX_OPEN_STREAMS: usize = 5000;
/// File descriptors budgeted per stream; a low descriptor limit reduces the stream limit. Following
/// a log on the server's own node uses four.
pub const OPEN_FILES_PER_STREAM: usize = 16;
/// Number of watches or streams that a client or user may always have open.
pub const GUARANTEED_OPEN_REQUESTS: usize = 100;

/// Counts open watches or open streams.
#[derive(Debug, Default)]
pub(crate) struct LongRunningLimiter(Mutex<OpenCounts>);

#[derive(Debug, Default)]
struct OpenCounts {
    total: usize,
    users: BTreeMap<u64, UserCounts>,
}

#[derive(Debug, Default)]
struct UserCounts {
    total: usize,
    clients: BTreeMap<u64, usize>,
}

/// Counts one watch or stream until it is dropped.
#[derive(Debug)]
pub(crate) struct LongRunningPermit {
    limiter: Arc<LongRunningLimiter>,
    client_id: ClientId,
}

impl Throttle<'_> {
    /// Registers a watch, or fails with 429. Returns `None` for in-process requests.
    pub(crate) fn open_watch(&self) -> ApiResult<Option<LongRunningPermit>> {
        self.request
            .stop
            .as_ref()
            .map(|_| self.control.watches.open(self.client_id(), MAX_OPEN_WATCHES, "watches"))
            .transpose()
    }

    /// Like `open_watch`, for a stream. Tasks that outlive the response must keep a clone.
    pub(crate) fn open_stream(&self) -> ApiResult<Option<Arc<LongRunningPermit>>> {
        let limit = self.control.cap_by_open_files(MAX_OPEN_STREAMS, OPEN_FILES_PER_STREAM);
        self.request
            .stop
            .as_ref()
            .map(|_| {
                self.control
                    .streams
                    .open(self.client_id(), limit, "logs and other streams")
                    .map(Arc::new)
            })
            .transpose()
    }
}

/// Holds the permit until the response body is finished or dropped.
pub(crate) fn hold_during_response(
    stream: Option<Arc<LongRunningPermit>>,
    response: Response<Body>,
) -> Response<Body> {
    let Some(stream) = stream else { return response };
    response.map(|body| {
        Body::new(body.map_err(move |error| {
            let _permit = &stream;
            error
        }))
    })
}

impl LongRunningLimiter {
    /// Acquires a permit, or fails with 429. `label` names the kind of request in the error.
    pub(crate) fn open(
        self: &Arc<Self>,
        client_id @ [user, client]: ClientId,
        limit: usize,
        label: &str,
    ) -> ApiResult<LongRunningPermit> {
        let mut counts = self.0.lock();
        let total = counts.total;
        let user_counts = counts.users.entry(user).or_default();
        let caller_count = match total / limit {
            0 => 0,
            1 => user_counts.clients.get(&client).copied().unwrap_or_default(),
            _ => user_counts.total,
        };
        if caller_count >= GUARANTEED_OPEN_REQUESTS {
            let message = format!(
                "too many {label} are open: {caller_count} of the server's {total} are yours; \
                 close some first"
            );
            return Err(Status::too_many_requests(message, OVERLOAD_RETRY_SECONDS).into());
        }
        *user_counts.clients.entry(client).or_default() += 1;
        user_counts.total += 1;
        counts.total += 1;
        Ok(LongRunningPermit { limiter: Arc::clone(self), client_id })
    }
}

impl LongRunningPermit {
    /// Returns `n` such that this request's fair share is `1/n`. Users share equally, as do the
    /// clients of a user, but no request gets less than an even split.
    pub(crate) fn share_divisor(&self) -> usize {
        let ([user, client], counts) = (self.client_id, self.limiter.0.lock());
        let divisor = |user_counts: &UserCounts| {
            Some(
                counts.users.len()
                    * user_counts.clients.len()
                    * user_counts.clients.get(&client)?,
            )
        };
        counts
            .users
            .get(&user)
            .and_then(divisor)
            .map_or(counts.total, |divisor| divisor.min(counts.total))
    }
}

impl Drop for LongRunningPermit {
    fn drop(&mut self) {
        let ([user, client], mut counts) = (self.client_id, self.limiter.0.lock());
        counts.total -= 1;
        let user_counts = counts.users.entry(user).or_default();
        let client_count = user_counts.clients.entry(client).or_default();
        *client_count -= 1;
        user_counts.total -= 1;
        if *client_count == 0 {
            user_counts.clients.remove(&client);
        }
        if user_counts.total == 0 {
            counts.users.remove(&user);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{
        flow_control::body_budget::sender_key,
        identity::Identity,
        request::{RequestOrigin, shutdown::ShutdownSignal},
        tests::{CONFIGMAPS, PODS, pod, request, server},
        transport::pipeline::handle,
    };

    fn open(
        limiter: &Arc<LongRunningLimiter>,
        client_id: ClientId,
        count: usize,
        limit: usize,
    ) -> Vec<LongRunningPermit> {
        (0..count).map_while(|_| limiter.open(client_id, limit, "").ok()).collect()
    }

    #[test]
    fn limits_clients_before_users() {
        let limiter = Arc::new(LongRunningLimiter::default());
        let client_ids = [[1, 0], [1, 1], [1, 2], [1, 3], [2, 0]];
        let permits = client_ids
            .map(|client_id| open(&limiter, client_id, usize::MAX, 2 * GUARANTEED_OPEN_REQUESTS));
        assert_eq!(
            permits.each_ref().map(Vec::len),
            [2, 1, 1, 0, 1].map(|times| times * GUARANTEED_OPEN_REQUESTS)
        );
        drop(permits);
        assert!(limiter.0.lock().users.is_empty());
    }

    #[tokio::test]
    async fn rejects_at_limit_until_one_closes() {
        let server = server().await;
        server.post(PODS, &pod("p")).await.expect(201);
        let flow_control = &server.api.pipeline.flow_control;
        let user = Arc::new(Identity::new("admin", &["system:masters"]));
        let (_stop, stopping) = tokio::sync::watch::channel(false);
        let origin = RequestOrigin {
            caller: Some(Arc::clone(&user)),
            stop: Some(ShutdownSignal(stopping)),
            ..RequestOrigin::default()
        };
        let rows = [
            (&flow_control.watches, MAX_OPEN_WATCHES, format!("{CONFIGMAPS}?watch=1"), 200),
            (&flow_control.streams, MAX_OPEN_STREAMS, format!("{PODS}/p/log"), 204),
        ];
        for (limiter, limit, path, code) in rows {
            let send = || {
                handle(
                    server.api.pipeline.clone(),
                    origin.clone(),
                    request("GET", &path, &[], Body::empty()),
                )
            };
            let _others = open(limiter, [sender_key(&user), 0], limit - 1, limit);
            let last = send().await;
            assert_eq!([last.status(), send().await.status()], [code, 429], "{path}");
            drop(last);
            assert_eq!(send().await.status(), code, "{path}");
        }
    }
}
