//! The description of a request that all layers share. It holds no server state.

pub(crate) mod connection;
pub(crate) mod notes;
pub(crate) mod path;
pub(crate) mod query;
pub(crate) mod route;
pub(crate) mod shutdown;
pub(crate) mod subresource;
pub(crate) mod verb;

use std::{net::SocketAddr, sync::Arc};

use axum::body::Body;
use http::HeaderMap;
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;

use self::{
    connection::Connection,
    notes::WebhookNotes,
    query::Query,
    shutdown::{ShutdownSignal, abort_on_shutdown},
};
use crate::identity::Identity;

/// The head of a request, its caller and its connection.
#[derive(Default)]
pub(crate) struct RequestInfo {
    /// The effective identity, after impersonation. Empty until authentication has run.
    pub(crate) caller: Arc<Identity>,
    /// The authenticated identity, if it impersonates `caller`.
    pub(crate) impersonator: Option<Arc<Identity>>,
    /// The reason the authorizer gave for allowing the request. `None` unless it was allowed.
    pub(crate) reason: Option<String>,
    pub(crate) headers: HeaderMap,
    pub(crate) query: Query,
    pub(crate) stop: Option<ShutdownSignal>,
    /// Takes over the connection for a streaming protocol. HTTP/1.1 only.
    pub(crate) upgrade: Option<OnUpgrade>,
    /// `None` for in-process clients.
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) connection: Option<Connection>,
    pub(crate) notes: Mutex<WebhookNotes>,
}

impl RequestInfo {
    /// Aborts a streaming body at server shutdown, so that it cannot delay the exit.
    pub(crate) fn abort_on_shutdown(&self, body: Body) -> Body {
        abort_on_shutdown(self.stop.clone(), body)
    }
}

/// Trusted information about a request's source, supplied by the transport. For in-process requests
/// only `caller` is set.
#[derive(Clone, Default)]
pub(crate) struct RequestOrigin {
    /// The identity from the client certificate or the in-process client.
    pub(crate) caller: Option<Arc<Identity>>,
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) connection: Option<Connection>,
    pub(crate) stop: Option<ShutdownSignal>,
}
