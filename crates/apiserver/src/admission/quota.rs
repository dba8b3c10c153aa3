//! Enforces ResourceQuotas.
//!
//! A quota's `status.used` is updated in the same transaction as the object, so concurrent writers
//! cannot exceed the quota. Only writes that change a namespace's usage are serialized (see
//! `quota_queue`).

use std::sync::Arc;

use piecework_api::{
    admission::{
        pod_resources::{self, Amounts},
        quota,
    },
    kinds::{self, Kind},
    meta,
    status::Status,
};
use piecework_json::Value;
use piecework_store::Expect;

use super::{
    Admission,
    quota_queue::{Charge, QuotaGuard, QuotaUpdate},
};
use crate::{
    error::ApiResult,
    storage::{cache::DecodedObject, keys, lookup},
    strategy::{KindStrategy, QuotaPolicy},
};

/// An object before and after a write.
#[derive(Clone, Copy)]
pub(crate) struct ObjectChange<'a> {
    pub(crate) kind: &'static Kind,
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
    let mut guard = admission.quota_locks.lock(namespace).await;
    if guard.has_in_flight() {
        let stored = list_quotas(admission, namespace).await?;
        let updates = stored
            .iter()
            .filter(|quota| is_affected(quota))
            .map(|quota| stack_charge(&guard, &quota.object, change))
            .collect();
        if let Some(updates) = updates {
            return Ok(guard.charge(updates).await);
        }
    }
    // Reject only on the basis of committed usage, because an in-flight charge may still fail.
    guard.drain().await;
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
            updates.push(build_update(&quota, Expect::Revision(revision), &used));
        }
    }
    Ok(guard.charge(updates).await)
}

/// Adds the change to the quota's in-flight charge. Returns `None` if there is none or the change
/// does not fit.
fn stack_charge(
    guard: &QuotaGuard<'_>,
    quota: &Value,
    change: ObjectChange<'_>,
) -> Option<QuotaUpdate> {
    let last = guard.in_flight(&build_store_key(quota))?;
    let used = quota::charge(&last.quota, change.kind, change.old, change.new).ok()??;
    Some(build_update(&last.quota, Expect::Value(last.value.clone()), &used))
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

fn build_update(quota: &Value, expect: Expect, used: &Amounts) -> QuotaUpdate {
    let mut next = quota.clone();
    next["status"] = quota::build_status(quota, used);
    QuotaUpdate {
        key: build_store_key(quota).into(),
        expect,
        value: keys::encode(&next),
        quota: next,
    }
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
    Ok(used)
}
