//! The signal that ends long-running requests when their listener shuts down.

use axum::body::Body;
use futures::{StreamExt, future::ready, stream};
use tokio::sync::watch;

/// Of requests that came over a socket: turns true when the listener shuts down, so that watches end cleanly.
#[derive(Debug, Clone)]
pub(crate) struct Stop(pub(crate) watch::Receiver<bool>);

/// A body whose end is its sender's: when the server stops before, the client hears that the rest is missing.
pub(crate) fn until(mut stop: Option<Stop>, body: Body) -> Body {
    if stop.is_none() {
        return body;
    }
    let chunks = body.into_data_stream().map(Some).chain(stream::once(ready(None)));
    let cut = stream::once(async move {
        stopped(&mut stop).await;
        Some(Err(axum::Error::new("the server is stopping")))
    });
    let all = stream::select(chunks, Box::pin(cut)).take_while(|item| ready(item.is_some())).filter_map(ready);
    Body::from_stream(all)
}

/// Returns when the listener shuts down that a request came through; never for a request of this process.
pub(crate) async fn stopped(stop: &mut Option<Stop>) {
    match stop {
        Some(Stop(stopping)) => {
            // A dropped sender is a server that went away.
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
    async fn what_is_cut_short_does_not_look_whole() {
        let (stop, stopping) = watch::channel(false);
        let line = || stream::once(ready(Ok::<_, axum::Error>("line\n")));
        let read = |body| until(Some(Stop(stopping.clone())), body).into_data_stream();
        let mut ended = read(Body::from_stream(line()));
        let mut followed = read(Body::from_stream(line().chain(stream::pending())));
        for log in [&mut ended, &mut followed] {
            assert_eq!(log.next().await.unwrap().unwrap(), "line\n");
        }
        assert!(ended.next().await.is_none());
        stop.send(true).unwrap();
        assert!(followed.next().await.unwrap().is_err());
    }
}
