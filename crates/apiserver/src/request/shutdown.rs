//! What all requests of one server share, and what one request knows about itself.
//!
//! In: options. Out: shared references. Never: request data in the shared part.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use axum::body::Body;
use futures::{StreamExt, future::ready, stream};
use http::HeaderMap;
use hyper::upgrade::OnUpgrade;
use jiff::Timestamp;
use piecework_api::strategy;
use piecework_store::{Revision, Store};
use tokio::sync::watch;

use crate::{
    access::Access,
    admission::{NodeLossTolerations, quota_turns::Turns},
    audit::AuditLog,
    authentication::Identity,
    capacity::MemoryLimit,
    clock::Clock,
    connections::Connection,
    decoded::DecodedObjects,
    discovery::Documents,
    fairness::{Fairness, Place, Work},
    identifiers::Identifiers,
    intake::OwnIntake,
    long_running::LongRunning,
    metrics::Metrics,
    node_agents::NodeAgents,
    pki::TokenKey,
    query::Query,
    removal_times::RemovalTimes,
    static_tokens::StaticTokens,
};

/// Writes metrics of other parts of this process in the Prometheus text format; called for every request of `/metrics`.
pub(crate) type MetricsText = Arc<dyn Fn() -> String + Send + Sync>;

/// One server.
pub(crate) struct State {
    pub(crate) store: Arc<dyn Store>,
    /// The store's revision when this server began.
    pub(crate) began_at: Revision,
    pub(crate) clock: Clock,
    pub(crate) identifiers: Identifiers,
    pub(crate) access: Access,
    pub(crate) token_key: TokenKey,
    /// `host:port` that clients use.
    pub(crate) advertise: String,
    pub(crate) decoded: DecodedObjects,
    pub(crate) removal_times: RemovalTimes,
    pub(crate) documents: Documents,
    pub(crate) metrics: Metrics,
    /// What else `/metrics` shows; set once, by whoever puts this process together.
    pub(crate) more_metrics: OnceLock<MetricsText>,
    /// Set once, where the log is wanted.
    pub(crate) audit: OnceLock<AuditLog>,
    /// Set once, where there are such tokens.
    pub(crate) static_tokens: OnceLock<StaticTokens>,
    /// Set once, where it is not the default.
    pub(crate) tolerations: OnceLock<NodeLossTolerations>,
    /// In bytes. Set once, where it is not the default.
    pub(crate) store_limit: OnceLock<usize>,
    /// Set once, where there is one.
    pub(crate) memory_limit: OnceLock<MemoryLimit>,
    /// How many files the process may open. Set once, where that is known.
    pub(crate) open_files: OnceLock<usize>,
    pub(crate) node_agents: NodeAgents,
    pub(crate) fairness: Fairness,
    pub(crate) own_intake: OwnIntake,
    pub(crate) watches: Arc<LongRunning>,
    pub(crate) streams: Arc<LongRunning>,
    pub(crate) quota_turns: Turns,
    /// Who chooses something unique now (`admission::turn`).
    pub(crate) turn: tokio::sync::Mutex<()>,
    /// Content of ConfigMap `kube-root-ca.crt`; nothing is published before it is known.
    pub(crate) root_ca: OnceLock<String>,
}

impl State {
    pub(crate) fn now(&self) -> Timestamp {
        (self.clock)()
    }

    /// When the object went that this revision has removed.
    pub(crate) fn removed_at(&self, revision: Revision) -> Timestamp {
        self.removal_times.of(revision, self.now())
    }

    /// `most`, or fewer if the process may not open `each` files for every one.
    pub(crate) fn open_files_for(&self, most: usize, each: usize) -> usize {
        self.open_files.get().map_or(most, |files| (files / each).clamp(1, most))
    }

    /// Now, as objects carry times.
    pub(crate) fn time(&self) -> String {
        strategy::time(self.now())
    }
}

/// Of requests that came over a socket: turns true when the listener shuts down, so that watches end cleanly.
#[derive(Debug, Clone)]
pub(crate) struct Stop(pub(crate) watch::Receiver<bool>);

/// What the server itself knows of where a request comes from; nothing that the request says. But for the caller, all of it is None for a
/// request of this process.
#[derive(Clone, Default)]
pub(crate) struct Origin {
    /// Whom the connection's certificate names, or this process vouches for.
    pub(crate) caller: Option<Arc<Identity>>,
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) connection: Option<Connection>,
    pub(crate) stop: Option<Stop>,
}

/// One request, without its body.
pub(crate) struct Exchange {
    pub(crate) state: Arc<State>,
    /// As whom the request is judged.
    pub(crate) caller: Arc<Identity>,
    /// Who sent it, where that is somebody else.
    pub(crate) impersonator: Option<Arc<Identity>>,
    /// Why it is allowed.
    pub(crate) reason: Option<String>,
    pub(crate) headers: HeaderMap,
    pub(crate) query: Query,
    pub(crate) stop: Option<Stop>,
    /// The connection itself, for requests that turn it into a stream; HTTP/1.1 only.
    pub(crate) upgrade: Option<OnUpgrade>,
    /// Where it comes from; None: from this process.
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) connection: Option<Connection>,
    /// Where what is stored makes it more work than its verb says.
    pub(crate) heavy: Option<Work>,
    /// While it is worked on.
    pub(crate) seat: OnceLock<Place>,
}

impl Exchange {
    /// A body that may have no end, and must not hold up the server's.
    pub(crate) fn until_stopped(&self, body: Body) -> Body {
        until(self.stop.clone(), body)
    }
}

/// A body whose end is its sender's: when the server stops before, the client hears that the rest is missing.
fn until(mut stop: Option<Stop>, body: Body) -> Body {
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
