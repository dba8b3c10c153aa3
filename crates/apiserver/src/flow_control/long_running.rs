//! Requests over sockets that last, and so can have no seat: watches, and streams (logs, exec, attach, port-forward, proxy). ADR 0031.
//!
//! In: such requests as they come and go, and whose they are. Out: leave for one more, or 429; the share that one has among all. Never: a
//! refusal of a user who has few; so many streams that containers and the store find no file descriptor.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use axum::body::Body;
use http::Response;
use http_body_util::BodyExt;
use piecework_api::status::Status;

use super::Throttle;
use crate::{
    error::{FULL_RETRY_SECONDS, Outcome},
    request::connection::Holder,
};

/// Watches over sockets from which on programs that have many get no more; from twice as many on, users.
pub const OPEN_WATCHES: usize = 10_000;
/// The same of streams; a watch over a WebSocket is one too.
pub const OPEN_STREAMS: usize = 5000;
/// Fewer where the process may not open so many files for each. A followed log of the server's own node takes four.
pub const OPEN_FILES_PER_STREAM: usize = 16;
/// So many watches or streams of a program or of a user are many.
pub const MANY_OPEN: usize = 100;

/// Those of one kind.
#[derive(Debug, Default)]
pub(crate) struct LongRunning(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    all: usize,
    users: BTreeMap<u64, OfUser>,
}

#[derive(Debug, Default)]
struct OfUser {
    all: usize,
    programs: BTreeMap<u64, usize>,
}

/// One of them, which counts until this is dropped.
#[derive(Debug)]
pub(crate) struct Open {
    among: Arc<LongRunning>,
    holder: Holder,
}

impl Throttle<'_> {
    /// None: in this process. Errors: 429 for one too many.
    pub(crate) fn open_watch(&self) -> Outcome<Option<Open>> {
        self.request.stop.as_ref().map(|_| self.control.watches.open(self.holder(), OPEN_WATCHES, "watches")).transpose()
    }

    /// The same; whatever outlives the answer keeps a clone.
    pub(crate) fn open_stream(&self) -> Outcome<Option<Arc<Open>>> {
        let most = self.control.open_files_for(OPEN_STREAMS, OPEN_FILES_PER_STREAM);
        self.request
            .stop
            .as_ref()
            .map(|_| self.control.streams.open(self.holder(), most, "logs and other streams").map(Arc::new))
            .transpose()
    }
}

/// The stream counts until the answer is sent or given up.
pub(crate) fn while_answered(stream: Option<Arc<Open>>, response: Response<Body>) -> Response<Body> {
    let Some(stream) = stream else { return response };
    response.map(|body| {
        Body::new(body.map_err(move |error| {
            let _kept = &stream;
            error
        }))
    })
}

impl LongRunning {
    /// `what`: their name in a refusal.
    pub(crate) fn open(self: &Arc<Self>, holder @ [user, program]: Holder, most: usize, what: &str) -> Outcome<Open> {
        let mut counts = self.lock();
        let all = counts.all;
        let of_user = counts.users.entry(user).or_default();
        let own = match all / most {
            0 => 0,
            1 => of_user.programs.get(&program).copied().unwrap_or_default(),
            _ => of_user.all,
        };
        if own >= MANY_OPEN {
            let message = format!("too many {what} are open: {own} of the server's {all} are yours; end some first");
            return Err(Status::too_many_requests(message, FULL_RETRY_SECONDS).into());
        }
        *of_user.programs.entry(program).or_default() += 1;
        of_user.all += 1;
        counts.all += 1;
        Ok(Open { among: Arc::clone(self), holder })
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Open {
    /// One part of how many is its share: each user has the same, and in it each program; but none has less than if all were alike.
    pub(crate) fn parts(&self) -> usize {
        let ([user, program], counts) = (self.holder, self.among.lock());
        let parts = |of_user: &OfUser| Some(counts.users.len() * of_user.programs.len() * of_user.programs.get(&program)?);
        counts.users.get(&user).and_then(parts).map_or(counts.all, |parts| parts.min(counts.all))
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        let ([user, program], mut counts) = (self.holder, self.among.lock());
        counts.all -= 1;
        let of_user = counts.users.entry(user).or_default();
        let of_program = of_user.programs.entry(program).or_default();
        *of_program -= 1;
        of_user.all -= 1;
        if *of_program == 0 {
            of_user.programs.remove(&program);
        }
        if of_user.all == 0 {
            counts.users.remove(&user);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{
        flow_control::body_budget::sender,
        identity::Identity,
        request::{Origin, shutdown::Stop},
        tests::{CONFIGMAPS, PODS, pod, request, server},
        transport::pipeline::handle,
    };

    fn open(among: &Arc<LongRunning>, holder: Holder, count: usize, most: usize) -> Vec<Open> {
        (0..count).map_while(|_| among.open(holder, most, "").ok()).collect()
    }

    #[test]
    fn programs_are_refused_first_and_then_their_user() {
        let among = Arc::new(LongRunning::default());
        let holders = [[1, 0], [1, 1], [1, 2], [1, 3], [2, 0]];
        let all = holders.map(|holder| open(&among, holder, usize::MAX, 2 * MANY_OPEN));
        assert_eq!(all.each_ref().map(Vec::len), [2, 1, 1, 0, 1].map(|times| times * MANY_OPEN));
        drop(all);
        assert!(among.lock().users.is_empty());
    }

    #[tokio::test]
    async fn one_too_many_is_refused_until_another_ends() {
        let server = server().await;
        server.post(PODS, &pod("p")).await.expect(201);
        let (flow_control, user) = (&server.api.pipeline.flow_control, Arc::new(Identity::new("admin", &["system:masters"])));
        let (_stop, stopping) = tokio::sync::watch::channel(false);
        let origin = Origin { caller: Some(Arc::clone(&user)), stop: Some(Stop(stopping)), ..Origin::default() };
        let rows = [
            (&flow_control.watches, OPEN_WATCHES, format!("{CONFIGMAPS}?watch=1"), 200),
            (&flow_control.streams, OPEN_STREAMS, format!("{PODS}/p/log"), 204),
        ];
        for (among, most, path, code) in rows {
            let ask = || handle(server.api.pipeline.clone(), origin.clone(), request("GET", &path, &[], Body::empty()));
            let _others = open(among, [sender(&user), 0], most - 1, most);
            let last = ask().await;
            assert_eq!([last.status(), ask().await.status()], [code, 429], "{path}");
            drop(last);
            assert_eq!(ask().await.status(), code, "{path}");
        }
    }
}
