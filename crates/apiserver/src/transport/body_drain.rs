//! What is left of a request's body when its answer is ready.
//!
//! In: the body of a request. Out: the same body for the one who answers, and a hold on the rest. Never: a client that is cut off while it
//! still writes: it would see a broken connection and not why it was refused.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;

/// How long a body that nobody wants is read and thrown away after its request was answered, too large ones included; then the connection
/// ends.
pub const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

struct Shared {
    body: Body,
    begun: bool,
}

/// Both read the same stream.
#[derive(Clone)]
pub(crate) struct Unread(Arc<Mutex<Shared>>);

/// Out: the body to answer from, and what to call `discard` on afterwards; nothing for a request without a body.
pub(crate) fn hold(body: Body) -> (Body, Option<Unread>) {
    if http_body::Body::is_end_stream(&body) {
        return (body, None);
    }
    let unread = Unread(Arc::new(Mutex::new(Shared { body, begun: false })));
    (Body::new(unread.clone()), Some(unread))
}

impl Unread {
    /// Reads the rest beside the answer. `asked`: the client waits to be told to send its body, and need not.
    pub(crate) fn discard(mut self, asked: bool) {
        if asked && !self.lock().begun {
            return;
        }
        let mut rest = Box::pin(async move { while let Some(Ok(_)) = self.frame().await {} });
        if rest.as_mut().now_or_never().is_none() {
            tokio::spawn(tokio::time::timeout(DISCARD_TIMEOUT, rest));
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl http_body::Body for Unread {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut shared = self.lock();
        shared.begun = true;
        Pin::new(&mut shared.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        http_body::Body::is_end_stream(&self.lock().body)
    }

    fn size_hint(&self) -> SizeHint {
        http_body::Body::size_hint(&self.lock().body)
    }
}
