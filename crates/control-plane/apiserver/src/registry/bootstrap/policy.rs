//! Keeps copies of the team's ResourceQuotas and LimitRanges in each member's namespace.
//!
//! They are default objects, so they exist before a member gets a token and before a restarted
//! server admits a Pod.

use futures::future::BoxFuture;
use piecework_api::{
    kinds::{self, Kind},
    meta,
};
use piecework_batch_api::team::{self, AccountId, MEMBERS_GROUP, policy};
use piecework_json::{Value, json};

use super::{ensure_object, ignore_rejection, repair};
use crate::{
    admission::namespace_lifecycle,
    authz::rbac,
    error::{ApiError, ApiResult},
    identity::Identity,
    registry::{Registry, delete},
    storage::{deletion::DeleteOptions, lookup},
};

/// Creates the policy namespace, and lets members read it.
pub(crate) async fn ensure_namespace(registry: &Registry) -> ApiResult<()> {
    let version = format!("{}/v1", rbac::GROUP);
    let (namespaces, bindings) = namespace_lifecycle::kind()
        .zip(kinds::by_kind(&version, "RoleBinding"))
        .ok_or(ApiError::PageNotFound)?;
    let metadata = json!({"name": policy::NAMESPACE});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
    ensure_object(registry, namespaces, None, namespace).await?;
    let binding = json!({
        "apiVersion": version,
        "kind": "RoleBinding",
        "metadata": {"name": MEMBERS_GROUP},
        "subjects": [{"apiGroup": rbac::GROUP, "kind": "Group", "name": MEMBERS_GROUP}],
        "roleRef": {"apiGroup": rbac::GROUP, "kind": "ClusterRole", "name": "view"},
    });
    ensure_object(registry, bindings, Some(policy::NAMESPACE), binding).await
}

/// Brings the copies in `namespace` up to date, if it belongs to an account. The future is boxed
/// because it makes writes, and the write of a Namespace calls it.
pub(crate) fn update_copies<'a>(
    registry: &'a Registry,
    namespace: &'a str,
) -> BoxFuture<'a, ApiResult<()>> {
    Box::pin(write_copies(registry, namespace))
}

async fn write_copies(registry: &Registry, namespace: &str) -> ApiResult<()> {
    let Some(namespaces) = namespace_lifecycle::kind() else { return Ok(()) };
    let stored = lookup::find(&registry.storage, namespaces, None, namespace).await?;
    let account = stored.and_then(|stored| team::read_annotation(&stored.object)?.parse().ok());
    let Some(AccountId { name, .. }) = account else { return Ok(()) };
    let _guard = registry.policy_lock.lock().await;
    for kind in ["LimitRange", "ResourceQuota"].iter().filter_map(|k| kinds::by_kind("v1", k)) {
        let list = |namespace| lookup::list_objects(&registry.storage, "v1", &kind.kind, namespace);
        let sources = list(Some(policy::NAMESPACE)).await?;
        let sources: Vec<&Value> = sources.iter().map(|source| &source.object).collect();
        let existing = list(Some(namespace)).await?;
        let mut outdated: Vec<&Value> = existing.iter().map(|stored| &stored.object).collect();
        for copy in policy::build_copies(&sources, &name) {
            let old = outdated.extract_if(.., |old| meta::name(old) == meta::name(&copy)).next();
            write_copy(registry, kind, namespace, old, copy).await?;
        }
        // Last, so that an entry that moves between copies is always in one.
        for name in outdated.into_iter().map(meta::name).filter(|name| policy::is_copy(name)) {
            remove(registry, kind, namespace, name).await?;
        }
    }
    Ok(())
}

async fn write_copy(
    registry: &Registry,
    kind: &'static Kind,
    namespace: &str,
    old: Option<&Value>,
    copy: Value,
) -> ApiResult<()> {
    if let Some(old) = old {
        if policy::have_same_scopes(old, &copy) {
            let update = |stored: &mut Value| {
                stored["spec"] = copy["spec"].clone();
                for key in policy::COPIED_ANNOTATIONS {
                    meta::set_annotation(
                        stored,
                        key,
                        copy["metadata"]["annotations"][key].as_str(),
                    );
                }
            };
            return repair(registry, kind, namespace, meta::name(old), update).await;
        }
        // Scopes are immutable.
        remove(registry, kind, namespace, meta::name(old)).await?;
    }
    ensure_object(registry, kind, Some(namespace), copy).await
}

async fn remove(registry: &Registry, kind: &Kind, namespace: &str, name: &str) -> ApiResult<()> {
    let options = DeleteOptions::default();
    let caller = Identity::server();
    let result = delete::remove(registry, &caller, kind, Some(namespace), name, &options, None);
    ignore_rejection(result.await.map(drop), &format!("{namespace}/{name}"))
}
