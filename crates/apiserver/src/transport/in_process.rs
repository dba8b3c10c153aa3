//! The API server as a service for clients in this process.
//!
//! In: requests that are trusted to come from one identity. Out: what a socket would get. Never: an identity that the request itself
//! brings; work on the caller's task, where many requests that somebody makes at once would share one processor.

use std::{convert::Infallible, panic, sync::Arc, task};

use axum::{BoxError, body::Body};
use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http::{Request, Response};
use tokio_util::task::AbortOnDropHandle;
use tower::Service;

use super::pipeline::{self, Pipeline};
use crate::{identity::Identity, request::Origin};

/// Cheap to clone: pass it to `kube::Client::new(service, "default")`.
#[derive(Clone)]
pub struct InProcess {
    pub(crate) pipeline: Arc<Pipeline>,
    /// Nobody vouches for the caller where there is none.
    pub(crate) caller: Option<Arc<Identity>>,
}

impl InProcess {
    pub(crate) fn handle(&self, request: Request<Body>) -> impl Future<Output = Response<Body>> + Send + 'static + use<> {
        pipeline::handle(self.pipeline.clone(), Origin { caller: self.caller.clone(), ..Origin::default() }, request)
    }
}

impl<B> Service<Request<B>> for InProcess
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> task::Poll<Result<(), Infallible>> {
        task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        // In a box: tokio moves it a dozen times.
        let answer = AbortOnDropHandle::new(tokio::spawn(Box::pin(self.handle(request.map(Body::new)))));
        let answered = |ended: Result<_, tokio::task::JoinError>| async move {
            match ended.map_err(tokio::task::JoinError::try_into_panic) {
                Ok(response) => Ok(response),
                Err(Ok(fault)) => panic::resume_unwind(fault),
                // The runtime is on its way out, and the caller with it.
                Err(Err(_)) => std::future::pending().await,
            }
        };
        answer.then(answered).boxed()
    }
}
