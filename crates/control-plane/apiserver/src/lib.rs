//! A Kubernetes API server on top of a [`piecework_store::Store`].
//!
//! [`ApiServer`] serves the same API over TLS and, without a socket, to clients in its own process.
//!
//! ```
//! use std::{error::Error, sync::Arc};
//!
//! use axum::body::Body;
//! use piecework_apiserver::{ApiServer, Identity, Options, pki::Pki};
//! use piecework_store::Store;
//! use tower::ServiceExt;
//!
//! async fn list_jobs(store: Arc<dyn Store>, pki: &Pki) -> Result<(), Box<dyn Error>> {
//!     let server = ApiServer::new(Options {
//!         store,
//!         advertise: "127.0.0.1:6443".into(),
//!         kubelet_client: pki.build_client_config("system:apiserver", &["system:masters"])?,
//!         token_key: pki.load_token_key()?,
//!     })
//!     .await?;
//!
//!     let service = server.service(Identity::new("admin", &["system:masters"]));
//!     let request = http::Request::get("/apis/batch/v1/jobs").body(Body::empty())?;
//!     assert_eq!(service.oneshot(request).await?.status(), 200);
//!     Ok(())
//! }
//! # let directory = tempfile::tempdir()?;
//! # let runtime = tokio::runtime::Runtime::new()?;
//! # let _guard = runtime.enter();
//! # let path = directory.path().join("store");
//! # let store = piecework_store::EmbeddedStore::open(&path, Default::default())?;
//! # runtime.block_on(list_jobs(store, &Pki::open(directory.path())?))?;
//! # Ok::<(), Box<dyn Error>>(())
//! ```
//!
//! # Layers
//!
//! A request passes through these modules in order. Each has its own state, and `server` connects
//! them.
//!
//! | Module | State | Responsibility |
//! |---|---|---|
//! | `transport` | `Pipeline` | TLS and in-process entry points, timeouts, audit log |
//! | `authn` | `Authenticator` | Client certificates and bearer tokens |
//! | `authz` | `Authorizer` | Impersonation, node rules and RBAC |
//! | `flow_control` | `FlowControl` | Fair queuing and memory budgets |
//! | `handlers` | `HandlerState` | Routing; one handler per verb and endpoint |
//! | `registry` | `Registry` | Create, update and delete; initial objects |
//! | `batch::history` | `History` | Records Jobs and Pods in the history archive |
//! | `admission` | `Admission` | Rules that depend on other objects or on the caller |
//! | `outbound` | `NodeAgents`, `WebhookClient` | Connections to node agents, Pods and webhooks |
//! | `batch::content` | `Content` | The blobs and tags of namespaces, and their garbage collection |
//! | `storage` | `Storage` | Keys, decode cache, scans and capacity limits |
//! | `watch` | per stream | Event streams from store changes |
//!
//! `request` describes a request, `codec` implements the wire formats, `strategy` is the table of
//! per-kind behavior, and [`pki`] manages certificates. Imports between top-level modules run one
//! way, from caller to callee; `tests/layers.rs` lists and enforces them.

mod admission;
mod authn;
mod authz;
mod batch;
mod clock;
mod cluster_info;
mod codec;
mod error;
mod flow_control;
mod handlers;
mod identity;
mod keepalive;
mod metrics;
mod offload;
mod outbound;
pub mod pki;
mod random;
mod registry;
mod request;
mod server;
mod storage;
mod strategy;
mod transport;
mod watch;

pub use crate::batch::{
    admission::containers::ContainerRefusal,
    content::ContentOptions,
    history::{HistoryMode, claim::HistoryClaim},
};
pub use admission::NodeLossTolerations;
pub use authn::static_tokens::StaticTokens;
pub use clock::{Clock, system_clock};
pub use codec::body::parse_yaml;
pub use error::StartError;
pub use identity::Identity;
pub use server::{
    ApiServer,
    options::Options,
    sign_in::{MemberCredentials, SignInError},
};
pub use storage::capacity::{MemoryLimit, STORE_LIMIT_BYTES};
pub use transport::{audit::AuditLog, in_process::InProcess};

#[cfg(test)]
mod tests;
