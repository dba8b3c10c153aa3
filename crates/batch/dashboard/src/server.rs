//! Listens on loopback and routes requests.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use axum::{
    Json, Router,
    extract::{ConnectInfo, DefaultBodyLimit, Request, State},
    middleware::{from_fn, from_fn_with_state},
    routing::post,
    serve::ListenerExt,
};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tower::ServiceExt;

use crate::{
    ApiError, Audience, Gateway, actions, assets, auth::Authenticator, error::JsonBody, guard,
    peer, views,
};

/// The size limit of a request body, which may hold a manifest.
const MAX_BODY_BYTES: usize = 3 << 20;
/// The size limit of a body before authentication.
const MAX_LOGIN_BYTES: usize = 1 << 10;

/// A handle to a running dashboard. It is cheap to clone.
#[derive(Clone)]
pub struct Dashboard {
    address: SocketAddr,
    authenticator: Arc<Authenticator>,
    /// The views and actions of the current gateway.
    api: Arc<Mutex<Router>>,
}

impl Dashboard {
    /// Serves the dashboard on 127.0.0.1 until the runtime shuts down. Port 0 picks a free port.
    pub async fn start(gateway: Gateway, port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let authenticator = Arc::new(Authenticator::new());
        let dashboard =
            Self { address: listener.local_addr()?, authenticator, api: Arc::default() };
        dashboard.set_gateway(gateway);
        dashboard.spawn_server(listener);
        Ok(dashboard)
    }

    /// Returns the URL of the dashboard, without a trailing slash.
    pub fn origin(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns a link that signs in once and shows `page`, which starts with a slash.
    pub fn issue_link(&self, page: &str, audience: Audience) -> String {
        format!("{}{page}#code={}", self.origin(), self.authenticator.issue_code(audience))
    }

    /// Serves further requests through `gateway`. Browsers stay signed in.
    pub fn set_gateway(&self, gateway: Gateway) {
        *self.api.lock() = views::routes()
            .merge(actions::routes())
            .fallback(|| async { ApiError::not_found("the dashboard has no such endpoint") })
            .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
            .layer(from_fn(guard::validate_names))
            .layer(from_fn_with_state(self.authenticator.clone(), guard::authenticate))
            .with_state(gateway);
    }

    fn spawn_server(&self, listener: TcpListener) {
        let api = self.api.clone();
        let api = tower::service_fn(move |request: Request| api.lock().clone().oneshot(request));
        let login = post(log_in).layer(DefaultBodyLimit::max(MAX_LOGIN_BYTES));
        let router: Router = assets::routes()
            .route("/ui/api/login", login.with_state(self.clone()))
            .nest_service("/ui/api", api)
            .layer(from_fn(guard::isolate_origin));
        let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
        let service = router.into_make_service_with_connect_info::<SocketAddr>();
        tokio::spawn(axum::serve(listener, service).into_future());
    }
}

#[derive(Deserialize)]
struct LoginRequest {
    code: String,
}

async fn log_in(
    State(dashboard): State<Dashboard>,
    ConnectInfo(client): ConnectInfo<SocketAddr>,
    body: JsonBody<LoginRequest>,
) -> Result<Json<Value>, ApiError> {
    let is_same_user = || peer::is_same_user(client, dashboard.address);
    match dashboard.authenticator.redeem(&body?.code, is_same_user) {
        Some(token) => Ok(Json(json!({"token": token}))),
        None => Err(guard::refuse_sign_in("this link is used, expired or meant for another user")),
    }
}
