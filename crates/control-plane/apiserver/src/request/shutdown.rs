//! The signal that ends long-running requests when their listener shuts down.

use axum::body::Body;
use futures::{StreamExt, future::ready, stream};
use tokio::sync::watch;

/// Becomes true when the request's listener shuts down or its access is revoked, so that watches
/// end cleanly.
#[derive(Debug, Clone)]
pub(crate) struct ShutdownSignal(pub(crate) watch::Receiver<bool>);

/// Makes `body` fail on shutdown, so that the client can tell that it was truncated.
pub(crate) fn abort_on_shutdown(mut stop: Option<ShutdownSignal>, body: Body) -> Body {
    if stop.is_none() {
        return body;
    }
    let chunks = body.into_data_stream().map(Some).chain(stream::once(ready(None)));
    let abort = stream::once(async move {
        wait_for_shutdown(&mut stop).await;
        Some(Err(axum::Error::new("the server is stopping")))
    });
    let merged = stream::select(chunks, Box::pin(abort))
        .take_while(|item| ready(item.is_some()))
        .filter_map(ready);
    Body::from_stream(merged)
}

/// Waits until the request's listener shuts down. Never returns for in-process requests.
pub(crate) async fn wait_for_shutdown(stop: &mut Option<ShutdownSignal>) {
    match stop {
        Some(ShutdownSignal(stopping)) => {
            // A dropped sender also means shutdown.
            let _ = stopping.wait_for(|stopping| *stopping).await;
        }
        None => std::future::pending().await,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn truncated_body_ends_with_error() {
        let (stop, stopping) = watch::channel(false);
        let line = || stream::once(ready(Ok::<_, axum::Error>("line\n")));
        let read = |body| {
            abort_on_shutdown(Some(ShutdownSignal(stopping.clone())), body).into_data_stream()
        };
        let mut finished = read(Body::from_stream(line()));
        let mut followed = read(Body::from_stream(line().chain(stream::pending())));
        for log in [&mut finished, &mut followed] {
            assert_eq!(log.next().await.unwrap().unwrap(), "line\n");
        }
        assert!(finished.next().await.is_none());
        stop.send(true).unwrap();
        assert!(followed.next().await.unwrap().is_err());
    }
}
