//! Enforces ResourceQuotas.
//!
//! A quota's `status.used` is updated in the same transaction as the object, so concurrent writers
//! cannot exceed the quota. Only writes that change a namespace's usage are serialized (ADR 0028).

use std::{collections::BTreeMap, sync::Arc};

use piecework_api::{
    admission::{
        pod_resources::{self, Amounts},
        quota,
    },
    kinds::{self, Kind},
    meta,
    quantity::Quantity,
    status::Status,
};
use piecework_json::Value;
use piecework_store::{Committed, Error as StoreError, Expect, Op, Store, Transaction};
use tokio::sync::{Mutex, MutexGuard};

use super::Admission;
use crate::{
    error::ApiResult,
    storage::{cache::DecodedObject, keys, lookup, served_kinds},
    strategy::{KindStrategy, QuotaPolicy},
};

/// Number of locks that namespaces are hashed into.
const QUOTA_LOCK_SHARDS: usize = 64;

/// Serializes a namespace's charges in arrival order, so that they neither conflict nor starve.
pub(super) struct QuotaLocks([Mutex<()>; QUOTA_LOCK_SHARDS]);

impl Default for QuotaLocks {
    fn default() -> Self {
        QuotaLocks(std::array::from_fn(|_| Mutex::default()))
    }
}

impl QuotaLocks {
    async fn lock(&self, namespace: &str) -> MutexGuard<'_, ()> {
        let hash = namespace
            .bytes()
            .fold(0usize, |hash, byte| hash.wrapping_mul(31).wrapping_add(usize::from(byte)));
        self.0[hash % QUOTA_LOCK_SHARDS].lock().await
    }
}

/// Quota updates to commit together with an object. Dropping it discards them.
#[derive(Default)]
pub(crate) struct Charge<'a> {
    updates: Vec<Op>,
    guard: Option<MutexGuard<'a, ()>>,
}

impl Charge<'_> {
    /// Commits `transaction` together with the quota updates. On a quota conflict the caller must
    /// charge again.
    pub(crate) async fn commit(
        self,
        store: &dyn Store,
        mut transaction: Transaction,
    ) -> Result<Committed, StoreError> {
        transaction.ops.extend(self.updates);
        let outcome = store.commit(transaction).await;
        drop(self.guard);
        outcome
    }
}

/// An object before and after a write.
#[derive(Clone, Copy)]
pub(crate) struct ObjectChange<'a> {
    pub(crate) kind: &'a Kind,
    pub(crate) namespace: Option<&'a str>,
    /// The object name to use in rejection messages.
    pub(crate) requested_name: &'a str,
    pub(crate) old: Option<&'a Value>,
    pub(crate) new: Option<&'a Value>,
}

impl ObjectChange<'_> {
    fn name(&self) -> &str {
        self.new.or(self.old).map_or("", meta::name)
    }
}

/// Charges the change to every quota in the namespace. Fails with 403 if one would be exceeded.
pub(crate) async fn charge<'s>(
    admission: &'s Admission,
    change: ObjectChange<'_>,
) -> ApiResult<Charge<'s>> {
    let Some(namespace) = change
        .namespace
        .filter(|_| KindStrategy::for_kind(change.kind).quota != QuotaPolicy::Exempt)
    else {
        return Ok(Charge::default());
    };
    let is_affected = |quota: &DecodedObject| {
        let usage = |object| quota::compute_charged_usage(&quota.object, change.kind, object);
        !is_self_update(change, &quota.object) && usage(change.old) != usage(change.new)
    };
    let stored = list_quotas(admission, namespace).await?;
    let forbidden = |error: quota::QuotaError| {
        Status::forbidden(change.kind, change.requested_name, &error.to_string())
    };
    if let Some(new) = change.new {
        // Adding a deadline moves a Pod into a different quota scope.
        let mut newly_matching = stored.iter().filter(|quota| {
            change.old.is_none_or(|old| !quota::matches_scopes(&quota.object, change.kind, old))
        });
        newly_matching
            .try_for_each(|quota| quota::check_required_resources(&quota.object, change.kind, new))
            .map_err(forbidden)?;
    }
    if !stored.iter().any(|quota| is_affected(quota)) {
        return Ok(Charge::default());
    }
    let guard = admission.quota_locks.lock(namespace).await;
    let mut updates = Vec::new();
    for stored in list_quotas(admission, namespace).await?.iter().filter(|quota| is_affected(quota))
    {
        let mut quota = stored.object.clone();
        let revision = meta::resource_version(&quota)
            .parse()
            .map_err(|_| Status::internal("stored quota has no resourceVersion"))?;
        if !quota::has_recorded_usage(&quota) {
            quota["status"] =
                quota::build_status(&quota, &compute_usage(admission, &quota, namespace).await?);
        }
        if let Some(used) =
            quota::charge(&quota, change.kind, change.old, change.new).map_err(forbidden)?
        {
            quota["status"] = quota::build_status(&quota, &used);
            updates.push(Op::Put {
                key: build_store_key(&quota).into(),
                expect: Expect::Revision(revision),
                value: keys::encode(&quota),
            });
        }
    }
    Ok(Charge { updates, guard: Some(guard) })
}

async fn list_quotas(admission: &Admission, namespace: &str) -> ApiResult<Vec<Arc<DecodedObject>>> {
    lookup::list_objects(&admission.storage, "v1", "ResourceQuota", Some(namespace)).await
}

/// Returns whether the change is to `quota` itself, which is not charged for its own writes.
fn is_self_update(change: ObjectChange<'_>, quota: &Value) -> bool {
    KindStrategy::for_kind(change.kind).quota == QuotaPolicy::ChargedToOthers
        && change.name() == meta::name(quota)
}

fn build_store_key(quota: &Value) -> String {
    let kind = kinds::by_kind("v1", "ResourceQuota").expect("quotas are served");
    keys::build_key(kind, Some(meta::namespace(quota)), meta::name(quota))
}

/// Computes the usage of a quota whose status has not been populated yet.
async fn compute_usage(
    admission: &Admission,
    quota: &Value,
    namespace: &str,
) -> ApiResult<Amounts> {
    let mut used = Amounts::new();
    for kind in kinds::preferred_kinds().filter(|kind| quota::may_count(quota, kind)) {
        let page = admission
            .storage
            .store
            .list(&keys::build_prefix(kind, Some(namespace)), None, 0, None)
            .await?;
        for entry in &page.entries {
            let object = keys::decode(kind, entry)?;
            pod_resources::add(
                &mut used,
                &quota::compute_charged_usage(quota, kind, Some(&object)),
            );
        }
    }
    if quota::may_count_custom_kinds(quota) {
        let storage = &admission.storage;
        Box::pin(served_kinds::refresh(storage)).await?;
        // The versions of a kind share their objects.
        let prefixes: BTreeMap<_, _> = (storage.kinds.current().custom_kinds())
            .filter(|kind| quota::may_count(quota, kind))
            .map(|kind| (kind.qualified_resource(), keys::build_prefix(kind, Some(namespace))))
            .collect();
        for (resource, prefix) in prefixes {
            let count = storage.store.list(&prefix, None, 0, None).await?.entries.len();
            let count = Quantity::from_value(i64::try_from(count).unwrap_or(i64::MAX));
            used.insert(format!("count/{resource}"), count);
        }
    }
    Ok(used)
}
