//! Puts the default roles and bindings into the store at start.
//!
//! In: the store. Out: what is missing created, in one transaction; rules and subjects that went missing put back where the object still
//! says so.
//! Never: a rule or subject taken away; a write when nothing is missing.

use std::collections::BTreeMap;

use piecework_api::{kinds, meta, rbac::aggregated_rules, status::Status};
use piecework_json::{Value, json};
use piecework_store::{Error as StoreError, Expect, Op, Revision, Transaction};

use crate::{
    authz::{control_plane_roles, default_roles, rbac::PREFIX},
    error::{Failure, Outcome},
    registry::{Registry, create, update::MAX_WRITE_RETRIES},
    storage::keys,
};

pub(crate) async fn seed(registry: &Registry) -> Outcome<()> {
    let mut wanted = default_roles::cluster_roles();
    sum_up(&mut wanted);
    wanted.extend(default_roles::cluster_role_bindings());
    wanted.extend(default_roles::in_namespaces());
    wanted.extend(control_plane_roles::namespaced_roles());
    wanted.extend(control_plane_roles::bindings());
    for _ in 0..=MAX_WRITE_RETRIES {
        let mut known: BTreeMap<String, (Revision, Value)> = BTreeMap::new();
        for entry in &registry.storage.store.list(PREFIX, None, 0, None).await?.entries {
            if let Ok(object) = serde_json::from_slice(&entry.value) {
                known.insert(entry.key.to_string(), (entry.mod_revision, object));
            }
        }
        let mut ops = Vec::new();
        for object in &wanted {
            ops.extend(missing(registry, object.clone(), &known)?);
        }
        if ops.is_empty() {
            return Ok(());
        }
        match registry.storage.store.commit(Transaction { ops, relaxed: false }).await {
            Ok(_) => return Ok(()),
            // Another server starts at the same time, or somebody changes a role.
            Err(StoreError::Conflict { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::internal("the default roles conflict with what is stored, again and again").into())
}

/// Sums hold from the first moment, also where no controller runs. Sums are summed up too, so until nothing changes.
fn sum_up(roles: &mut [Value]) {
    loop {
        let before = roles.to_vec();
        for role in roles.iter_mut() {
            if let Some(rules) = aggregated_rules(role, &before.iter().collect::<Vec<_>>()) {
                role["rules"] = json!(rules);
            }
        }
        if before == roles {
            return;
        }
    }
}

fn missing(registry: &Registry, mut wanted: Value, known: &BTreeMap<String, (Revision, Value)>) -> Outcome<Option<Op>> {
    let kind = wanted["kind"].as_str().unwrap_or_default();
    let Some(kind) = kinds::by_kind("rbac.authorization.k8s.io/v1", kind) else { return Err(Failure::PageNotFound) };
    let namespace = kind.namespaced().then(|| meta::namespace(&wanted).to_owned());
    let key = keys::object(kind, namespace.as_deref(), meta::name(&wanted));
    let Some((revision, found)) = known.get(&key) else {
        create::complete(registry, kind, namespace.as_deref(), &mut wanted)?;
        return Ok(Some(Op::Put { key: key.into(), expect: Expect::Absent, value: keys::encode(&wanted) }));
    };
    if found["metadata"]["annotations"][default_roles::AUTO_UPDATE] != "true" {
        return Ok(None);
    }
    let mut repaired = found.clone();
    // A sum's rules are the aggregation's business.
    let lists: &[&str] = if found["aggregationRule"].is_object() { &[] } else { &["rules", "subjects"] };
    for field in lists {
        let mut items = found[*field].as_array().cloned().unwrap_or_default();
        let lost: Vec<Value> = wanted[*field].as_array().into_iter().flatten().filter(|item| !items.contains(item)).cloned().collect();
        if !lost.is_empty() {
            items.extend(lost);
            repaired[*field] = json!(items);
        }
    }
    if repaired == *found {
        return Ok(None);
    }
    Ok(Some(Op::Put { key: key.into(), expect: Expect::Revision(*revision), value: keys::encode(&repaired) }))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_store::Entry;

    use super::*;

    #[tokio::test]
    async fn the_defaults_fit_into_one_etcd_transaction() {
        let server = crate::tests::server().await;
        let seeded = server.api.registry.storage.store.list(PREFIX, None, 0, None).await.unwrap().entries.len();
        // The etcd store adds two operations of its own.
        assert!(seeded + 2 <= 128, "{seeded} objects exceed etcd's default --max-txn-ops");
    }

    #[tokio::test]
    async fn servers_may_start_at_the_same_time() {
        let server = crate::tests::server().await;
        let registry = &server.api.registry;
        let before = registry.storage.store.list(PREFIX, None, 0, None).await.unwrap().entries;
        let delete = |entry: &Entry| Op::Delete { key: entry.key.clone(), expect: Expect::Revision(entry.mod_revision) };
        registry.storage.store.commit(Transaction { ops: before.iter().map(delete).collect(), relaxed: false }).await.unwrap();
        let (one, other) = tokio::join!(seed(registry), seed(registry));
        assert!(one.is_ok() && other.is_ok(), "{one:?} {other:?}");
        assert_eq!(registry.storage.store.list(PREFIX, None, 0, None).await.unwrap().entries.len(), before.len());
    }
}
