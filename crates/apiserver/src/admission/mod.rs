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
mod node_ports;
mod pod_ranges;
mod pod_security;
mod priorities;
pub(crate) mod quota;
pub(crate) mod quota_turns;
mod service_account;
mod storage;
pub(crate) mod token_secret;
pub(crate) mod token_volume;
mod tolerations;
pub(crate) mod topology_labels;

use std::sync::Arc;

pub use tolerations::NodeLossTolerations;

use piecework_api::{
    defaults,
    kinds::{self, Kind},
    node_port,
};
use piecework_json::Value;
use piecework_store::{Expect, Op};
use tokio::sync::MutexGuard;

use crate::{
    access::{self, nodes},
    authentication::Identity,
    decoded::Decoded,
    failure::Outcome,
    keys,
    state::State,
};

/// One write.
pub(crate) struct Review<'a> {
    pub(crate) state: &'a Arc<State>,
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
    /// Whether it is this kind of the core group.
    fn is(&self, kind: &str) -> bool {
        self.kind.group.is_empty() && self.kind.kind == kind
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
pub(crate) async fn turn<'a>(state: &'a State, kind: &Kind, object: &Value, old: Option<&Value>) -> Outcome<Option<Turn<'a>>> {
    let chooses = match kind.kind {
        "Service" => cluster_ips::asks(old) || node_port::asks(object, old),
        "Node" => pod_ranges::asks(object, old),
        _ => false,
    };
    if !chooses {
        return Ok(None);
    }
    let guard = state.turn.lock().await;
    let (last, _) = state.store.get(TURN).await?;
    let expect = last.map_or(Expect::Absent, |entry| Expect::Revision(entry.mod_revision));
    let op = Op::Put { key: TURN.into(), expect, value: state.identifiers.uid().into() };
    Ok(Some(Turn { op, _guard: guard }))
}

/// On a new object that has its defaults: what the strategy would otherwise fill in, or derives something from.
pub(crate) async fn decide(review: &Review<'_>, object: &mut Value) -> Outcome<()> {
    priorities::complete(review, object).await?;
    limit_ranges::complete(review, object).await?;
    storage::complete(review, object).await?;
    certificates::complete(review, object);
    tolerations::complete(review, object);
    allocate(review, object).await
}

/// With its turn: what a new object must have for itself alone, or a changed one did not need before.
pub(crate) async fn allocate(review: &Review<'_>, object: &mut Value) -> Outcome<()> {
    cluster_ips::complete(review, object).await?;
    node_ports::complete(review, object).await
}

/// Before validation, of new objects: fills in what other objects decide.
pub(crate) async fn complete(review: &Review<'_>, object: &mut Value) -> Outcome<()> {
    service_account::complete(review, object).await?;
    token_secret::complete(review, object).await?;
    if review.is("Pod") {
        let labels = topology_labels::of(review.state, object["spec"]["nodeName"].as_str().unwrap_or_default()).await?;
        topology_labels::copy(&labels, object);
    }
    defaults::apply(review.kind, object);
    Ok(())
}

/// After validation, of new and changed objects. Out: warnings.
pub(crate) async fn check(review: &Review<'_>, object: &Value) -> Outcome<Vec<String>> {
    if review.old.is_none() {
        limit_ranges::check(review, object).await?;
    }
    mountable_secrets::check(review, object).await?;
    storage::check(review, object)?;
    priorities::one_default(review, object).await?;
    certificates::check(review, object)?;
    pod_ranges::check(review, object).await?;
    nodes::check_write(review.by, review.kind, review.old, object)?;
    access::check_escalation(review.state, review.by, review.kind, review.old, object).await?;
    pod_security::check(review, object).await
}

/// All objects of a kind in a namespace (or cluster-wide).
pub(crate) async fn all(state: &State, api_version: &str, kind: &str, namespace: Option<&str>) -> Outcome<Vec<Arc<Decoded>>> {
    let Some(kind) = kinds::by_kind(api_version, kind) else { return Ok(Vec::new()) };
    let page = state.store.list(&keys::collection(kind, namespace), None, 0, None).await?;
    page.entries.iter().map(|entry| state.decoded.get(kind, entry)).collect()
}
