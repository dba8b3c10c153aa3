//! Serves the API to in-process clients as a tower service.
//!
//! Requests are authenticated as one fixed identity and otherwise behave as they do over TLS. Each
//! runs in its own task, so that a caller's concurrent requests can use several CPUs.

use std::{panic, sync::Arc, task};

use axum::{BoxError, body::Body};
use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http::{Request, Response};
use tokio_util::task::AbortOnDropHandle;
use tower::Service;

use super::pipeline::{self, Pipeline};
use crate::{identity::Identity, request::RequestOrigin};

/// An in-process API service. It is cheap to clone; pass it to
/// `kube::Client::new(service, "default")`.
#[derive(Clone)]
pub struct InProcess {
    pub(crate) pipeline: Arc<Pipeline>,
    /// The preauthenticated identity. If `None`, requests authenticate through their headers.
    pub(crate) caller: Option<Arc<Identity>>,
}

impl InProcess {
    pub(crate) fn handle(
        &self,
        request: Request<Body>,
    ) -> impl Future<Output = Response<Body>> + Send + 'static + use<> {
        pipeline::handle(
            self.pipeline.clone(),
            RequestOrigin { caller: self.caller.clone(), ..RequestOrigin::default() },
            request,
        )
    }
}

impl<B> Service<Request<B>> for InProcess
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<Body>, !>>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> task::Poll<Result<(), !>> {
        task::Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        // Boxed because tokio moves the future many times.
        let handle =
            AbortOnDropHandle::new(tokio::spawn(Box::pin(self.handle(request.map(Body::new)))));
        let unwrap_join = |result: Result<_, tokio::task::JoinError>| async move {
            match result.map_err(tokio::task::JoinError::try_into_panic) {
                Ok(response) => Ok(response),
                Err(Ok(payload)) => panic::resume_unwind(payload),
                // The runtime is shutting down and will drop the caller too.
                Err(Err(_)) => std::future::pending().await,
            }
        };
        handle.then(unwrap_join).boxed()
    }
}
