//! Who may do what (spec/api.md 7): node rules, then role-based rules; what neither allows is refused.
//!
//! In: an identity and what it asks. Out: why it is allowed, or that it is not. Never: a default of "allowed"; rules older than the last
//! change that was acknowledged before the question (`follow`).

mod attributes;
mod control_plane;
mod cover;
mod defaults;
mod escalation;
mod follow;
mod node_index;
pub(crate) mod nodes;
mod rbac;
mod rule;
mod seed;

use piecework_api::kinds;

pub(crate) use attributes::{Attributes, ResourceAttributes};
pub(crate) use escalation::check as check_escalation;
pub(crate) use rule::Rule;
pub(crate) use seed::seed;

use self::{follow::Follower, node_index::NodeIndex, rbac::Rbac};
use crate::{authentication::Identity, failure::Outcome, keys, state::State};

/// Members may do everything, whatever the rules say: administrators and the components of this program.
pub(crate) const ALL_POWERFUL: &str = "system:masters";

/// Whether an identity may do everything.
pub(crate) fn all_powerful(identity: &Identity) -> bool {
    identity.in_group(ALL_POWERFUL)
}

/// What the store says about access, kept up to date by the questions themselves.
pub(crate) struct Access {
    rbac: Follower<Rbac>,
    nodes: Follower<NodeIndex>,
}

impl Default for Access {
    fn default() -> Self {
        let pods = kinds::by_kind("v1", "Pod").map(|kind| keys::collection(kind, None)).unwrap_or_default();
        Access { rbac: Follower::new(rbac::PREFIX), nodes: Follower::new(&pods) }
    }
}

impl Access {
    /// For now and then: an idle server asks nothing, and would keep thousands of Pods that were deleted since.
    pub(crate) async fn keep_up(&self, state: &State) {
        self.rbac.keep_up(state).await;
        self.nodes.keep_up(state).await;
    }
}

/// Why an identity may do something; None: nothing allows it.
pub(crate) async fn allowed(state: &State, identity: &Identity, asked: &Attributes) -> Outcome<Option<String>> {
    if all_powerful(identity) {
        return Ok(Some(String::new()));
    }
    if let Some(node) = nodes::name_of(identity)
        && nodes::allowed(state, node, asked).await?
    {
        return Ok(Some("the node's own, or a node's part in every cluster".to_owned()));
    }
    Ok(state.access.rbac.view(state).await?.allows(identity, asked))
}

/// Every rule that holds for an identity in a namespace ("" : only those that hold everywhere).
pub(crate) async fn rules_of(state: &State, identity: &Identity, namespace: &str) -> Outcome<Vec<Rule>> {
    if all_powerful(identity) {
        return Ok(vec![Rule::everything(), Rule::every_path()]);
    }
    Ok(state.access.rbac.view(state).await?.rules_of(identity, namespace))
}

/// The rules of a role that a binding names; None when there is no such role.
async fn rules_of_role(state: &State, kind: &str, namespace: &str, name: &str) -> Outcome<Option<Vec<Rule>>> {
    Ok(state.access.rbac.view(state).await?.role(kind, namespace, name))
}
