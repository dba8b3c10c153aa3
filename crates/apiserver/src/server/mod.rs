//! [`ApiServer`], which constructs the layers and connects them.

pub(crate) mod options;

use std::{
    io,
    sync::{Arc, OnceLock},
};

use axum::{Router, extract::Request};
use tokio::{net::TcpListener, sync::watch};

use self::options::Options;
use crate::{
    admission::{Admission, NodeLossTolerations},
    authn::{Authenticator, static_tokens::StaticTokens},
    authz::Authorizer,
    clock::{self, Clock},
    cluster_info::ClusterInfo,
    error::StartError,
    flow_control::FlowControl,
    handlers::{HandlerState, non_resource::discovery::Documents, subresources::node_client::NodeAgents},
    identity::Identity,
    metrics::Metrics,
    random::Identifiers,
    registry::{
        Registry,
        bootstrap::{self, restore, roles},
    },
    storage::{Storage, cache, capacity::MemoryLimit, event_expiry},
    transport::{audit::AuditLog, in_process::InProcess, listener, pipeline::Pipeline},
};

/// The API server: cheap to clone, all clones are the same server.
#[derive(Clone)]
pub struct ApiServer {
    pub(crate) pipeline: Arc<Pipeline>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) storage: Arc<Storage>,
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
        let storage = Storage::open(options.store, clock.clone()).await;
        let storage = Arc::new(storage.map_err(StartError::creating("the initial objects"))?);
        let identifiers = Arc::new(identifiers);
        let metrics = Arc::new(Metrics::default());
        let cluster = Arc::new(ClusterInfo { advertise: options.advertise, root_ca: OnceLock::new() });
        let authenticator = Arc::new(Authenticator::new(storage.clone(), identifiers.clone(), options.token_key));
        let authorizer = Arc::new(Authorizer::new(storage.clone()));
        let admission = Admission::new(storage.clone(), authenticator.clone(), authorizer.clone(), identifiers.clone(), cluster.clone());
        let registry =
            Arc::new(Registry { storage: storage.clone(), admission, identifiers: identifiers.clone(), cluster: cluster.clone() });
        let handlers = HandlerState {
            storage: storage.clone(),
            registry: registry.clone(),
            authenticator: authenticator.clone(),
            authorizer: authorizer.clone(),
            identifiers: identifiers.clone(),
            documents: Documents::new(&cluster.advertise),
            cluster,
            node_agents: NodeAgents::new(options.kubelet_client),
            metrics: metrics.clone(),
            more_metrics: OnceLock::new(),
        };
        let pipeline = Arc::new(Pipeline {
            authenticator,
            authorizer,
            flow_control: FlowControl::new(),
            handlers,
            audit: OnceLock::new(),
            metrics,
            identifiers,
            clock,
        });

        bootstrap::at_start(&registry).await.map_err(StartError::creating("the initial objects"))?;
        roles::seed(&registry).await.map_err(StartError::creating("the default roles"))?;
        event_expiry::spawn(&storage);
        restore::start(&registry).await;
        spawn_cache_eviction(&storage, &pipeline.authorizer);
        Ok(ApiServer { pipeline, registry, storage })
    }

    /// Publishes the CA certificate (PEM) as ConfigMap `kube-root-ca.crt` in every namespace, present and future (spec/api.md 10).
    ///
    /// # Errors
    /// When the store refuses.
    pub async fn publish_root_ca(&self, ca_pem: &str) -> Result<(), StartError> {
        let _ = self.registry.cluster.root_ca.set(ca_pem.to_owned());
        let failed = StartError::creating("the published CA certificate");
        bootstrap::add_default_objects_everywhere(&self.registry).await.map_err(&failed)?;
        bootstrap::cluster_info(&self.registry, ca_pem).await.map_err(failed)
    }

    /// Shows `text` on `/metrics` after the server's own counters: those of the controllers in this process. The first one given stays.
    pub fn show_metrics(&self, text: impl Fn() -> String + Send + Sync + 'static) {
        let _ = self.pipeline.handlers.more_metrics.set(Arc::new(text));
    }

    /// Gives new Pods that say nothing of it so long on lost nodes. The first one given stays.
    pub fn tolerate_lost_nodes(&self, tolerations: NodeLossTolerations) {
        let _ = self.registry.admission.tolerations.set(tolerations);
    }

    /// The store counts as full while its objects take so many bytes. The first one given stays.
    pub fn limit_store(&self, bytes: usize) {
        let _ = self.storage.store_limit.set(bytes);
    }

    /// The store also counts as full while this process holds too much memory. The first one given stays.
    pub fn limit_memory(&self, limit: MemoryLimit) {
        let _ = self.storage.memory_limit.set(limit);
    }

    /// Clients get only a part of the files that this process may open. The first one given stays.
    pub fn limit_open_files(&self, files: usize) {
        let _ = self.pipeline.flow_control.open_files.set(files);
    }

    /// Knows the bearers of these tokens from now on. The first ones given stay.
    pub fn accept_tokens(&self, tokens: StaticTokens) {
        let _ = self.pipeline.authenticator.static_tokens.set(tokens);
    }

    /// Writes every request from now on to an audit log. The first one given stays.
    pub fn audit(&self, log: AuditLog) {
        let _ = self.pipeline.audit.set(log);
    }

    /// For clients in this process: all requests are trusted to come from `identity`.
    pub fn service(&self, identity: Identity) -> InProcess {
        InProcess { pipeline: self.pipeline.clone(), caller: Some(Arc::new(identity.known())) }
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
        let service = InProcess { pipeline: self.pipeline.clone(), caller };
        Router::new().fallback(move |request: Request| service.handle(request))
    }

    /// Serves TLS on a bound listener until `shutdown` holds true; ends watches cleanly then.
    ///
    /// # Errors
    /// When the listener cannot be used any more.
    pub async fn serve(&self, listener: TcpListener, tls: rustls::ServerConfig, shutdown: watch::Receiver<bool>) -> io::Result<()> {
        let most_connections = self.pipeline.flow_control.open_files_for(listener::MAX_CONNECTIONS, listener::OPEN_FILES_PER_CONNECTION);
        listener::serve(self.pipeline.clone(), listener, tls, shutdown, most_connections).await
    }

    /// Deletes Events older than their time to live as of `now`. Out: how many. For tests; the server does this by itself.
    #[cfg(test)]
    pub(crate) async fn expire_events(&self, now: jiff::Timestamp) -> usize {
        event_expiry::expire(&self.storage, now).await.map_or(0, |look| look.deleted)
    }
}

/// Periodically evicts unused objects from the decode cache, until storage is dropped.
fn spawn_cache_eviction(storage: &Arc<Storage>, authorizer: &Arc<Authorizer>) {
    let (storage, authorizer) = (Arc::downgrade(storage), Arc::downgrade(authorizer));
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(cache::DECODED_INTERVAL).await;
            let Some(storage) = storage.upgrade() else { return };
            // Update the authorizer's indexes while the objects they need are still cached.
            if let Some(authorizer) = authorizer.upgrade() {
                authorizer.keep_up().await;
            }
            storage.decoded.age();
        }
    });
}
