//! Authorizes requests with the node authorizer, then RBAC (spec/api.md 7).
//!
//! Requests are denied by default. A decision reflects every write acknowledged before it (see
//! `follower`).

mod attributes;
pub(crate) mod control_plane_roles;
mod coverage;
pub(crate) mod default_metadata;
pub(crate) mod default_roles;
mod escalation;
pub(crate) mod filter;
pub(crate) mod follower;
pub(crate) mod impersonation;
mod node_index;
pub(crate) mod nodes;
pub(crate) mod rbac;
mod rule;

use std::sync::{Arc, OnceLock};

pub(crate) use attributes::{Attributes, ResourceAttributes};
pub(crate) use escalation::check as check_escalation;
use piecework_api::kinds;
use piecework_batch_api::team::AccountId;
pub(crate) use rule::Rule;

use self::{follower::Follower, node_index::NodeIndex, rbac::Rbac};
use crate::{
    authn::team::{Team, find_owner},
    error::ApiResult,
    identity::{Identity, is_superuser, node_name},
    storage::{Storage, keys},
};

/// The RBAC rules and node index, refreshed from the store on each decision.
pub(crate) struct Authorizer {
    storage: Arc<Storage>,
    rbac: Follower<Rbac>,
    nodes: Follower<NodeIndex>,
    pub(crate) team: OnceLock<Arc<Team>>,
}

impl Authorizer {
    pub(crate) fn new(storage: Arc<Storage>) -> Self {
        let pods = kinds::by_kind("v1", "Pod")
            .map(|kind| keys::build_prefix(kind, None))
            .unwrap_or_default();
        Authorizer {
            storage,
            rbac: Follower::new(rbac::PREFIX),
            nodes: Follower::new(&pods),
            team: OnceLock::new(),
        }
    }

    /// Applies queued changes. Called periodically, because an idle server makes no decisions and
    /// would otherwise retain deleted Pods.
    pub(crate) async fn refresh(&self) {
        self.rbac.refresh(&self.storage).await;
        self.nodes.refresh(&self.storage).await;
    }
}

/// Returns the reason the action is allowed, or `None` if it is denied.
pub(crate) async fn check_access(
    authorizer: &Authorizer,
    identity: &Identity,
    attributes: &Attributes,
) -> ApiResult<Option<String>> {
    if is_superuser(identity) {
        return Ok(Some(String::new()));
    }
    if let Some(node) = node_name(identity)
        && nodes::is_allowed(authorizer, node, attributes).await?
    {
        return Ok(Some("allowed by the node authorizer".to_owned()));
    }
    let reason =
        authorizer.rbac.view(&authorizer.storage).await?.check_access(identity, attributes);
    if let (Some(_), Some(team), Attributes::Resource(attributes)) =
        (&reason, authorizer.team.get(), attributes)
        && let Some(grantor) = find_grantor(authorizer, identity, attributes).await?
        && team.check_member(&grantor).await?.is_err()
    {
        return Ok(None);
    }
    Ok(reason)
}

/// Returns the owner of the namespace, if an allowed action depends on the RoleBindings there.
pub(crate) async fn find_grantor(
    authorizer: &Authorizer,
    identity: &Identity,
    attributes: &ResourceAttributes,
) -> ApiResult<Option<AccountId>> {
    if is_superuser(identity) || node_name(identity).is_some() {
        return Ok(None);
    }
    let owner = find_owner(&authorizer.storage, &attributes.namespace).await?;
    let cluster_wide =
        Attributes::Resource(ResourceAttributes { namespace: String::new(), ..attributes.clone() });
    let rbac = authorizer.rbac.view(&authorizer.storage).await?;
    Ok(owner.filter(|_| rbac.check_access(identity, &cluster_wide).is_none()))
}

/// Returns all rules that apply to `identity` in `namespace`. An empty namespace selects only
/// cluster-wide rules.
pub(crate) async fn list_rules(
    authorizer: &Authorizer,
    identity: &Identity,
    namespace: &str,
) -> ApiResult<Vec<Rule>> {
    if is_superuser(identity) {
        return Ok(vec![Rule::all_resources(), Rule::all_paths()]);
    }
    Ok(authorizer.rbac.view(&authorizer.storage).await?.list_rules(identity, namespace))
}

/// Returns the rules of the role that a binding refers to, or `None` if it does not exist.
async fn find_role_rules(
    authorizer: &Authorizer,
    kind: &str,
    namespace: &str,
    name: &str,
) -> ApiResult<Option<Vec<Rule>>> {
    Ok(authorizer.rbac.view(&authorizer.storage).await?.find_role_rules(kind, namespace, name))
}
