//! Reconciles the default roles and bindings at startup.
//!
//! One transaction creates missing objects and adds missing rules and subjects to those annotated
//! for auto-update. Only a rule that was a default of an earlier release is removed.

use std::collections::BTreeMap;

use piecework_api::{kinds, meta, rbac::aggregate_rules, status::Status};
use piecework_json::{Value, json};
use piecework_store::{Error as StoreError, Expect, Op, Revision, Transaction};

use crate::{
    authz::{control_plane_roles, default_metadata::AUTO_UPDATE, default_roles, rbac::PREFIX},
    error::{ApiError, ApiResult},
    registry::{Registry, create, update::MAX_WRITE_RETRIES},
    storage::keys,
};

pub(crate) async fn seed(registry: &Registry) -> ApiResult<()> {
    let mut desired = default_roles::build_cluster_roles();
    aggregate(&mut desired);
    desired.extend(default_roles::build_cluster_role_bindings());
    desired.extend(default_roles::build_namespaced_objects());
    desired.extend(control_plane_roles::build_namespaced_roles());
    desired.extend(control_plane_roles::build_bindings());
    for _ in 0..=MAX_WRITE_RETRIES {
        let mut stored: BTreeMap<String, (Revision, Value)> = BTreeMap::new();
        for entry in &registry.storage.store.list(PREFIX, None, 0, None).await?.entries {
            if let Ok(object) = serde_json::from_slice(&entry.value) {
                stored.insert(entry.key.to_string(), (entry.mod_revision, object));
            }
        }
        let mut ops = Vec::new();
        for object in &desired {
            ops.extend(plan_reconcile_op(registry, object.clone(), &stored)?);
        }
        if ops.is_empty() {
            return Ok(());
        }
        match registry.storage.store.commit(Transaction { ops, relaxed: false }).await {
            Ok(_) => return Ok(()),
            // Another server is starting, or a role was modified concurrently.
            Err(StoreError::Conflict { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::internal("failed to store the default roles: too many conflicts").into())
}

/// Fills in aggregated roles, so that they work before or without the controller. Aggregation
/// nests, so this iterates to a fixed point.
fn aggregate(roles: &mut [Value]) {
    loop {
        let before = roles.to_vec();
        for role in roles.iter_mut() {
            if let Some(rules) = aggregate_rules(role, &before.iter().collect::<Vec<_>>()) {
                role["rules"] = json!(rules);
            }
        }
        if before == roles {
            return;
        }
    }
}

fn plan_reconcile_op(
    registry: &Registry,
    mut desired: Value,
    stored: &BTreeMap<String, (Revision, Value)>,
) -> ApiResult<Option<Op>> {
    let kind = desired["kind"].as_str().unwrap_or_default();
    let Some(kind) = kinds::by_kind("rbac.authorization.k8s.io/v1", kind) else {
        return Err(ApiError::PageNotFound);
    };
    let namespace = kind.is_namespaced().then(|| meta::namespace(&desired).to_owned());
    let key = keys::build_key(kind, namespace.as_deref(), meta::name(&desired));
    let Some((revision, current)) = stored.get(&key) else {
        create::prepare_internal(registry, kind, namespace.as_deref(), &mut desired)?;
        return Ok(Some(Op::Put {
            key: key.into(),
            expect: Expect::Absent,
            value: keys::encode(&desired),
        }));
    };
    if current["metadata"]["annotations"][AUTO_UPDATE] != "true" {
        return Ok(None);
    }
    let mut repaired = current.clone();
    // The aggregation controller owns an aggregated role's rules.
    let lists: &[&str] =
        if current["aggregationRule"].is_object() { &[] } else { &["rules", "subjects"] };
    for field in lists {
        let mut items = current[*field].as_array().cloned().unwrap_or_default();
        let missing: Vec<Value> = desired[*field]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|item| !items.contains(item))
            .cloned()
            .collect();
        if !missing.is_empty() {
            items.extend(missing);
            repaired[*field] = json!(items);
        }
    }
    if let Some(rules) = repaired.get_mut("rules").and_then(Value::as_array_mut) {
        let retired = default_roles::build_retired_rule();
        rules.retain(|rule| *rule != retired);
    }
    if repaired == *current {
        return Ok(None);
    }
    Ok(Some(Op::Put {
        key: key.into(),
        expect: Expect::Revision(*revision),
        value: keys::encode(&repaired),
    }))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_store::Entry;

    use super::*;

    #[tokio::test]
    async fn the_defaults_fit_into_one_etcd_transaction() {
        let server = crate::tests::server().await;
        let seeded = server
            .api
            .registry
            .storage
            .store
            .list(PREFIX, None, 0, None)
            .await
            .unwrap()
            .entries
            .len();
        // The etcd store adds two operations of its own.
        assert!(seeded + 2 <= 128, "{seeded} objects exceed etcd's default --max-txn-ops");
    }

    #[tokio::test]
    async fn servers_may_start_at_the_same_time() {
        let server = crate::tests::server().await;
        let registry = &server.api.registry;
        let before = registry.storage.store.list(PREFIX, None, 0, None).await.unwrap().entries;
        let delete = |entry: &Entry| Op::Delete {
            key: entry.key.clone(),
            expect: Expect::Revision(entry.mod_revision),
        };
        registry
            .storage
            .store
            .commit(Transaction { ops: before.iter().map(delete).collect(), relaxed: false })
            .await
            .unwrap();
        let (first, second) = tokio::join!(seed(registry), seed(registry));
        assert!(first.is_ok() && second.is_ok(), "{first:?} {second:?}");
        assert_eq!(
            registry.storage.store.list(PREFIX, None, 0, None).await.unwrap().entries.len(),
            before.len()
        );
    }

    #[tokio::test]
    async fn an_upgrade_takes_uploads_from_the_role_view() {
        let server = crate::tests::server().await;
        let store = &server.api.registry.storage.store;
        let key = format!("{PREFIX}clusterroles/system:aggregate-to-view");
        let read = async || -> Value {
            serde_json::from_slice(&store.get(&key).await.unwrap().0.unwrap().value).unwrap()
        };
        let current = read().await;
        let mut old = current.clone();
        old["rules"] = json!([{
            "apiGroups": ["piecework.dev"],
            "resources": ["blobs", "jobrecords", "tags"],
            "verbs": ["get", "list"],
        }]);
        let value = keys::encode(&old);
        let ops = vec![Op::Put { key: key.as_str().into(), expect: Expect::Anything, value }];
        store.commit(Transaction { ops, relaxed: false }).await.unwrap();
        seed(&server.api.registry).await.unwrap();
        assert_eq!(read().await["rules"], current["rules"]);
    }
}
