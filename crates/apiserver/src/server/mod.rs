//! The API server as a value.
//!
//! In: options. Out: a service for this process and a TLS service for others. Never: an in-process identity for a request from a socket.

use std::{
    io,
    sync::{Arc, OnceLock},
};

use axum::{Router, extract::Request};
use tokio::{net::TcpListener, sync::watch};

use crate::{
    access::{self, Access},
    admission::{NodeLossTolerations, quota_turns::Turns},
    audit::AuditLog,
    authentication::Identity,
    bootstrap,
    capacity::MemoryLimit,
    clock::{self, Clock},
    decoded::{self, DecodedObjects},
    default_objects,
    discovery::Documents,
    event_expiry,
    fairness::Fairness,
    identifiers::Identifiers,
    in_process::InProcess,
    intake::OwnIntake,
    metrics::Metrics,
    node_agents::NodeAgents,
    options::Options,
    removal_times::RemovalTimes,
    serve,
    start_error::StartError,
    state::State,
    static_tokens::StaticTokens,
};

/// The API server: cheap to clone, all clones are the same server.
#[derive(Clone)]
pub struct ApiServer {
    pub(crate) state: Arc<State>,
}

impl ApiServer {
    /// Creates the objects that exist at start (spec/api.md 10) and builds the routes. Reads the machine's clock.
    ///
    /// # Errors
    /// When the store refuses.
    pub async fn new(options: Options) -> Result<Self, StartError> {
        Self::with_clock(options, clock::system_clock()).await
    }

    /// The same with another clock.
    ///
    /// # Errors
    /// When the store refuses.
    pub async fn with_clock(options: Options, clock: Clock) -> Result<Self, StartError> {
        Self::build(options, clock, Identifiers::default()).await
    }

    /// The same with uids and generated names that follow from `seed`: for simulations, whose runs must replay.
    ///
    /// # Errors
    /// When the store refuses.
    pub async fn replayable(options: Options, clock: Clock, seed: u64) -> Result<Self, StartError> {
        Self::build(options, clock, Identifiers::of_seed(seed)).await
    }

    async fn build(options: Options, clock: Clock, identifiers: Identifiers) -> Result<Self, StartError> {
        let began_at = options.store.revision().await.map_err(|error| StartError::creating("the initial objects")(error.into()))?;
        let state = Arc::new(State {
            store: options.store,
            began_at,
            clock,
            identifiers,
            decoded: DecodedObjects::default(),
            removal_times: RemovalTimes::default(),
            access: Access::default(),
            token_key: options.token_key,
            documents: Documents::new(&options.advertise),
            advertise: options.advertise,
            metrics: Metrics::default(),
            more_metrics: OnceLock::new(),
            audit: OnceLock::new(),
            static_tokens: OnceLock::new(),
            tolerations: OnceLock::new(),
            store_limit: OnceLock::new(),
            memory_limit: OnceLock::new(),
            open_files: OnceLock::new(),
            node_agents: NodeAgents::new(options.kubelet_client),
            fairness: Fairness::default(),
            own_intake: OwnIntake::new(),
            watches: Arc::default(),
            streams: Arc::default(),
            quota_turns: Turns::default(),
            turn: tokio::sync::Mutex::default(),
            root_ca: OnceLock::new(),
        });
        bootstrap::at_start(&state).await.map_err(StartError::creating("the initial objects"))?;
        access::seed(&state).await.map_err(StartError::creating("the default roles"))?;
        event_expiry::spawn(&state);
        default_objects::start(&state).await;
        decoded::spawn(&state);
        Ok(ApiServer { state })
    }

    /// Publishes the CA certificate (PEM) as ConfigMap `kube-root-ca.crt` in every namespace, present and future (spec/api.md 10).
    ///
    /// # Errors
    /// When the store refuses.
    pub async fn publish_root_ca(&self, ca_pem: &str) -> Result<(), StartError> {
        let _ = self.state.root_ca.set(ca_pem.to_owned());
        let failed = StartError::creating("the published CA certificate");
        bootstrap::add_default_objects_everywhere(&self.state).await.map_err(&failed)?;
        bootstrap::cluster_info(&self.state, ca_pem).await.map_err(failed)
    }

    /// Shows `text` on `/metrics` after the server's own counters: those of the controllers in this process. The first one given stays.
    pub fn show_metrics(&self, text: impl Fn() -> String + Send + Sync + 'static) {
        let _ = self.state.more_metrics.set(Arc::new(text));
    }

    /// Gives new Pods that say nothing of it so long on lost nodes. The first one given stays.
    pub fn tolerate_lost_nodes(&self, tolerations: NodeLossTolerations) {
        let _ = self.state.tolerations.set(tolerations);
    }

    /// The store counts as full while its objects take so many bytes. The first one given stays.
    pub fn limit_store(&self, bytes: usize) {
        let _ = self.state.store_limit.set(bytes);
    }

    /// The store also counts as full while this process holds too much memory. The first one given stays.
    pub fn limit_memory(&self, limit: MemoryLimit) {
        let _ = self.state.memory_limit.set(limit);
    }

    /// Clients get only a part of the files that this process may open. The first one given stays.
    pub fn limit_open_files(&self, files: usize) {
        let _ = self.state.open_files.set(files);
    }

    /// Knows the bearers of these tokens from now on. The first ones given stay.
    pub fn accept_tokens(&self, tokens: StaticTokens) {
        let _ = self.state.static_tokens.set(tokens);
    }

    /// Writes every request from now on to an audit log. The first one given stays.
    pub fn audit(&self, log: AuditLog) {
        let _ = self.state.audit.set(log);
    }

    /// For clients in this process: all requests are trusted to come from `identity`.
    pub fn service(&self, identity: Identity) -> InProcess {
        InProcess { state: self.state.clone(), caller: Some(Arc::new(identity.known())) }
    }

    /// The same as a router, to which others can be added.
    pub fn in_process(&self, identity: Identity) -> Router {
        self.router(Some(Arc::new(identity.known())))
    }

    /// The routes for callers nobody vouches for.
    #[cfg(test)]
    pub(crate) fn anonymous(&self) -> Router {
        self.router(None)
    }

    fn router(&self, caller: Option<Arc<Identity>>) -> Router {
        let service = InProcess { state: self.state.clone(), caller };
        Router::new().fallback(move |request: Request| service.handle(request))
    }

    /// Serves TLS on a bound listener until `shutdown` holds true; ends watches cleanly then.
    ///
    /// # Errors
    /// When the listener cannot be used any more.
    pub async fn serve(&self, listener: TcpListener, tls: rustls::ServerConfig, shutdown: watch::Receiver<bool>) -> io::Result<()> {
        let most_connections = self.state.open_files_for(serve::MAX_CONNECTIONS, serve::OPEN_FILES_PER_CONNECTION);
        serve::serve(self.state.clone(), listener, tls, shutdown, most_connections).await
    }

    /// Deletes Events older than their time to live as of `now`. Out: how many. For tests; the server does this by itself.
    #[cfg(test)]
    pub(crate) async fn expire_events(&self, now: jiff::Timestamp) -> usize {
        event_expiry::expire(&self.state, now).await.map_or(0, |look| look.deleted)
    }
}
