//! Who may do what (spec/api.md 7): node rules, then role-based rules; what neither allows is refused.
//!
//! In: an identity and what it asks. Out: why it is allowed, or that it is not. Never: a default of "allowed"; rules older than the last
//! change that was acknowledged before the question (`follower`).

mod attributes;
pub(crate) mod control_plane_roles;
mod coverage;
pub(crate) mod default_roles;
mod escalation;
pub(crate) mod filter;
mod follower;
pub(crate) mod impersonation;
mod node_index;
pub(crate) mod nodes;
pub(crate) mod rbac;
mod rule;

use std::sync::Arc;

use piecework_api::kinds;

use self::{follower::Follower, node_index::NodeIndex, rbac::Rbac};
use crate::{
    error::Outcome,
    identity::{Identity, all_powerful, node_name},
    storage::{Storage, keys},
};

pub(crate) use attributes::{Attributes, ResourceAttributes};
pub(crate) use escalation::check as check_escalation;
pub(crate) use rule::Rule;

/// What the store says about access, kept up to date by the questions themselves.
pub(crate) struct Authorizer {
    storage: Arc<Storage>,
    rbac: Follower<Rbac>,
    nodes: Follower<NodeIndex>,
}

impl Authorizer {
    pub(crate) fn new(storage: Arc<Storage>) -> Self {
        let pods = kinds::by_kind("v1", "Pod").map(|kind| keys::collection(kind, None)).unwrap_or_default();
        Authorizer { storage, rbac: Follower::new(rbac::PREFIX), nodes: Follower::new(&pods) }
    }

    /// For now and then: an idle server asks nothing, and would keep thousands of Pods that were deleted since.
    pub(crate) async fn keep_up(&self) {
        self.rbac.keep_up(&self.storage).await;
        self.nodes.keep_up(&self.storage).await;
    }
}

/// Why an identity may do something; None: nothing allows it.
pub(crate) async fn allowed(authorizer: &Authorizer, identity: &Identity, asked: &Attributes) -> Outcome<Option<String>> {
    if all_powerful(identity) {
        return Ok(Some(String::new()));
    }
    if let Some(node) = node_name(identity)
        && nodes::allowed(authorizer, node, asked).await?
    {
        return Ok(Some("the node's own, or a node's part in every cluster".to_owned()));
    }
    Ok(authorizer.rbac.view(&authorizer.storage).await?.allows(identity, asked))
}

/// Every rule that holds for an identity in a namespace ("" : only those that hold everywhere).
pub(crate) async fn rules_of(authorizer: &Authorizer, identity: &Identity, namespace: &str) -> Outcome<Vec<Rule>> {
    if all_powerful(identity) {
        return Ok(vec![Rule::everything(), Rule::every_path()]);
    }
    Ok(authorizer.rbac.view(&authorizer.storage).await?.rules_of(identity, namespace))
}

/// The rules of a role that a binding names; None when there is no such role.
async fn rules_of_role(authorizer: &Authorizer, kind: &str, namespace: &str, name: &str) -> Outcome<Option<Vec<Rule>>> {
    Ok(authorizer.rbac.view(&authorizer.storage).await?.role(kind, namespace, name))
}
