//! Drains the unread part of a request body after the response is ready.
//!
//! Closing the connection while the client is still writing would show it a broken pipe instead of
//! the error response.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use parking_lot::Mutex;

/// How long the rest of an unread or oversized body is discarded before the connection is closed.
pub const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

struct BodyState {
    body: Body,
    /// Set once the handler has polled the body.
    started: bool,
}

/// A body shared between the handler and the drain.
#[derive(Clone)]
pub(crate) struct SharedBody(Arc<Mutex<BodyState>>);

/// Returns the body for the handler and, unless it is empty, a handle to call `discard` on
/// afterwards.
pub(crate) fn share(body: Body) -> (Body, Option<SharedBody>) {
    if http_body::Body::is_end_stream(&body) {
        return (body, None);
    }
    let shared = SharedBody(Arc::new(Mutex::new(BodyState { body, started: false })));
    (Body::new(shared.clone()), Some(shared))
}

impl SharedBody {
    /// Discards the rest of the body in the background. Does nothing if the client is still waiting
    /// for `100 Continue`.
    pub(crate) fn discard(mut self, expects_continue: bool) {
        if expects_continue && !self.0.lock().started {
            return;
        }
        let mut rest = Box::pin(async move { while let Some(Ok(_)) = self.frame().await {} });
        if rest.as_mut().now_or_never().is_none() {
            tokio::spawn(tokio::time::timeout(DISCARD_TIMEOUT, rest));
        }
    }
}

impl http_body::Body for SharedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut state = self.0.lock();
        state.started = true;
        Pin::new(&mut state.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        http_body::Body::is_end_stream(&self.0.lock().body)
    }

    fn size_hint(&self) -> SizeHint {
        http_body::Body::size_hint(&self.0.lock().body)
    }
}
