//! Rules about a write that need other objects or the writer (upstream's admission plug-ins).
//!
//! In: the object on its way into the store, who writes it, the object it replaces. Out: the object completed, or a refusal. Never: a rule
//! about the object alone (that is `api::validation`); a change after validation, but for what a changed Service is allocated. One ordered
//! list: `decide` (before the strategy gives its own defaults), `complete`, validation, `check`, and last `quota::charge`, inside the retry
//! loop of the write, because what it charges is committed in the same transaction as the object. Decisions are pure functions of
//! `piecework_api::admission`.

pub(crate) mod certificates;
mod cluster_ips;
mod limit_ranges;
mod mountable_secrets;
pub(crate) mod namespace_lifecycle;
mod node_ports;
mod persistent_volumes;
mod pod_cidrs;
mod pod_security;
mod priorities;
pub(crate) mod quota;
mod quota_queue;
pub(crate) mod service_account;
pub(crate) mod token_secret;
pub(crate) mod token_volume;
mod tolerations;
pub(crate) mod topology_labels;

use std::sync::{Arc, OnceLock};

use piecework_api::{defaults, kinds::Kind, node_port};
use piecework_json::Value;
use piecework_store::{Expect, Op};
use tokio::sync::MutexGuard;

use self::quota_queue::Turns;
use crate::{
    authn::Authenticator,
    authz::{self, Authorizer, nodes},
    cluster_info::ClusterInfo,
    error::Outcome,
    identity::Identity,
    random::Identifiers,
    storage::Storage,
    strategy::{KindStrategy, Plugin},
};

pub use tolerations::NodeLossTolerations;

/// The configuration, locks and lower layers that admission plugins use.
pub(crate) struct Admission {
    storage: Arc<Storage>,
    authenticator: Arc<Authenticator>,
    authorizer: Arc<Authorizer>,
    identifiers: Arc<Identifiers>,
    cluster: Arc<ClusterInfo>,
    /// Overrides the default tolerations of new Pods.
    pub(crate) tolerations: OnceLock<NodeLossTolerations>,
    quota_turns: Turns,
    /// Serializes allocations of cluster IPs, node ports and Pod CIDRs.
    allocation_lock: tokio::sync::Mutex<()>,
}

impl Admission {
    pub(crate) fn new(
        storage: Arc<Storage>,
        authenticator: Arc<Authenticator>,
        authorizer: Arc<Authorizer>,
        identifiers: Arc<Identifiers>,
        cluster: Arc<ClusterInfo>,
    ) -> Self {
        Admission {
            storage,
            authenticator,
            authorizer,
            identifiers,
            cluster,
            tolerations: OnceLock::new(),
            quota_turns: Turns::default(),
            allocation_lock: tokio::sync::Mutex::default(),
        }
    }
}

/// One write.
pub(crate) struct Review<'a> {
    pub(crate) admission: &'a Admission,
    pub(crate) by: &'a Identity,
    pub(crate) kind: &'static Kind,
    pub(crate) namespace: Option<&'a str>,
    /// The name that was asked for, for messages: `job-` for a generated one, so that the Events of many tries are one.
    pub(crate) asked: &'a str,
    /// None for a new object.
    pub(crate) old: Option<&'a Value>,
    pub(crate) dry_run: bool,
}

impl Review<'_> {
    fn plugins(&self) -> &'static [Plugin] {
        KindStrategy::for_kind(self.kind).admission
    }
}

/// Key whose revision changes with every choice of an address, a node port or a node's network: of two servers on one store that choose at
/// the same time, one chooses again. (Services were the first to need it, and servers of different versions must agree on it.)
pub(crate) const TURN: &str = "/turns/services";

/// Held until the object is stored, by writes that choose something that must be unique: creations from `decide` on.
pub(crate) struct Turn<'a> {
    /// Committed with the object; it fails when another server had its turn meanwhile.
    pub(crate) op: Op,
    _guard: MutexGuard<'a, ()>,
}

/// None for a write that takes nothing unique. `old`: None for a new object.
pub(crate) async fn turn<'a>(admission: &'a Admission, kind: &Kind, object: &Value, old: Option<&Value>) -> Outcome<Option<Turn<'a>>> {
    let chooses = KindStrategy::for_kind(kind).admission.iter().any(|plugin| match plugin {
        Plugin::ClusterIp => cluster_ips::asks(old),
        Plugin::NodePort => node_port::asks(object, old),
        Plugin::PodCidr => pod_cidrs::asks(object, old),
        _ => false,
    });
    if !chooses {
        return Ok(None);
    }
    let guard = admission.allocation_lock.lock().await;
    let (last, _) = admission.storage.store.get(TURN).await?;
    let expect = last.map_or(Expect::Absent, |entry| Expect::Revision(entry.mod_revision));
    let op = Op::Put { key: TURN.into(), expect, value: admission.identifiers.uid().into() };
    Ok(Some(Turn { op, _guard: guard }))
}

/// On a new object that has its defaults: what the strategy would otherwise fill in, or derives something from.
pub(crate) async fn decide(review: &Review<'_>, object: &mut Value) -> Outcome<()> {
    for plugin in review.plugins() {
        match plugin {
            Plugin::Priority => priorities::complete(review, object).await?,
            Plugin::LimitRangeDefaults => limit_ranges::complete(review, object).await?,
            Plugin::VolumeClaim => persistent_volumes::complete_claim(review, object).await?,
            Plugin::VolumeProtection => persistent_volumes::protect_volume(object),
            Plugin::CertificateRequest => certificates::complete(review, object),
            Plugin::DefaultTolerations => tolerations::complete(review, object),
            _ => {}
        }
    }
    allocate(review, object).await
}

/// With its turn: what a new object must have for itself alone, or a changed one did not need before.
pub(crate) async fn allocate(review: &Review<'_>, object: &mut Value) -> Outcome<()> {
    for plugin in review.plugins() {
        match plugin {
            Plugin::ClusterIp => cluster_ips::complete(review, object).await?,
            Plugin::NodePort => node_ports::complete(review, object).await?,
            _ => {}
        }
    }
    Ok(())
}

/// Reports whether a new object refers to a default object that its namespace lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
#[must_use]
pub(crate) enum NamespaceDefaults {
    Sufficient,
    /// The caller must create the default ServiceAccount and the root CA ConfigMap.
    Missing,
}

/// Before validation, of new objects: fills in what other objects decide.
pub(crate) async fn complete(review: &Review<'_>, object: &mut Value) -> Outcome<NamespaceDefaults> {
    let mut namespace_defaults = NamespaceDefaults::Sufficient;
    for plugin in review.plugins() {
        match plugin {
            Plugin::ServiceAccount => namespace_defaults = service_account::complete(review, object).await?,
            Plugin::TokenSecret => token_secret::complete(review, object).await?,
            Plugin::TopologyLabels => {
                let labels =
                    topology_labels::of(&review.admission.storage, object["spec"]["nodeName"].as_str().unwrap_or_default()).await?;
                topology_labels::copy(&labels, object);
            }
            _ => {}
        }
    }
    defaults::apply(review.kind, object);
    Ok(namespace_defaults)
}

/// After validation, of new and changed objects. Out: warnings.
pub(crate) async fn check(review: &Review<'_>, object: &Value) -> Outcome<Vec<String>> {
    for plugin in review.plugins() {
        match plugin {
            Plugin::LimitRanger if review.old.is_none() => limit_ranges::check(review, object).await?,
            Plugin::MountableSecrets => mountable_secrets::check(review, object).await?,
            Plugin::VolumeClaim => persistent_volumes::check(review, object)?,
            Plugin::SingleDefaultPriority => priorities::one_default(review, object).await?,
            Plugin::CertificateRequest => certificates::check(review, object)?,
            Plugin::PodCidr => pod_cidrs::check(review, object).await?,
            _ => {}
        }
    }
    nodes::check_write(review.by, review.kind, review.old, object)?;
    authz::check_escalation(&review.admission.authorizer, review.by, review.kind, review.old, object).await?;
    pod_security::check(review, object).await
}
