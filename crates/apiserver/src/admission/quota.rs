//! ResourceQuotas: room is checked and charged in the transaction that writes the object.
//!
//! In: an object before and after a write. Out: the writes to `status.used` of the quotas that count it, for the same transaction, or 403.
//! Never: a charge that is committed without its object, or an object without its charge: concurrent writers cannot overshoot.
//! Writers that change what a namespace uses take turns (`quota_queue`); others never wait.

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
    quota_queue::{Charge, Charged, Turn},
};
use crate::{
    error::Outcome,
    storage::{cache::Decoded, keys, lookup},
    strategy::{KindStrategy, QuotaPolicy},
};

/// What a write does to one object.
#[derive(Clone, Copy)]
pub(crate) struct Change<'a> {
    pub(crate) kind: &'static Kind,
    pub(crate) namespace: Option<&'a str>,
    /// For the message of a refusal.
    pub(crate) asked: &'a str,
    pub(crate) old: Option<&'a Value>,
    pub(crate) new: Option<&'a Value>,
}

impl Change<'_> {
    fn name(&self) -> &str {
        self.new.or(self.old).map_or("", meta::name)
    }
}

/// Charges every quota of the namespace. 403 when one of them has no room.
pub(crate) async fn charge<'s>(admission: &'s Admission, change: Change<'_>) -> Outcome<Charge<'s>> {
    let Some(namespace) = change.namespace.filter(|_| KindStrategy::for_kind(change.kind).quota != QuotaPolicy::Exempt) else {
        return Ok(Charge::default());
    };
    let concerns = |quota: &Decoded| {
        let share = |object| quota::share(&quota.object, change.kind, object);
        !is_itself(change, &quota.object) && share(change.old) != share(change.new)
    };
    let found = quotas(admission, namespace).await?;
    let refused = |error: quota::QuotaError| Status::forbidden(change.kind, change.asked, &error.to_string());
    if let Some(new) = change.new {
        // A deadline that is added brings a Pod into another scope.
        let mut entered = found.iter().filter(|quota| change.old.is_none_or(|old| !quota::counts(&quota.object, change.kind, old)));
        entered.try_for_each(|quota| quota::stated(&quota.object, change.kind, new)).map_err(refused)?;
    }
    if !found.iter().any(|quota| concerns(quota)) {
        return Ok(Charge::default());
    }
    let mut turn = admission.quota_turns.take(namespace).await;
    if turn.follows_another() {
        let found = quotas(admission, namespace).await?;
        let charged = found.iter().filter(|quota| concerns(quota)).map(|quota| on_top(&turn, &quota.object, change)).collect();
        if let Some(charged) = charged {
            return Ok(turn.charge(charged).await);
        }
    }
    // Only what is stored can be a reason to refuse: a charge that is under way may fail.
    turn.settle().await;
    let mut charged = Vec::new();
    for found in quotas(admission, namespace).await?.iter().filter(|quota| concerns(quota)) {
        let mut quota = found.object.clone();
        let revision = meta::resource_version(&quota).parse().map_err(|_| Status::internal("a stored quota without resourceVersion"))?;
        if !quota::counted(&quota) {
            quota["status"] = quota::status(&quota, &count(admission, &quota, namespace).await?);
        }
        if let Some(used) = quota::charge(&quota, change.kind, change.old, change.new).map_err(refused)? {
            charged.push(write(&quota, Expect::Revision(revision), &used));
        }
    }
    Ok(turn.charge(charged).await)
}

/// The quota charged once more, where a charge of it is under way and leaves room.
fn on_top(turn: &Turn<'_>, quota: &Value, change: Change<'_>) -> Option<Charged> {
    let last = turn.under_way(&key(quota))?;
    let used = quota::charge(&last.quota, change.kind, change.old, change.new).ok()??;
    Some(write(&last.quota, Expect::Value(last.value.clone()), &used))
}

/// Whether `charge` would have to see the object.
pub(crate) async fn any(admission: &Admission, namespace: Option<&str>) -> Outcome<bool> {
    Ok(match namespace {
        Some(namespace) => !quotas(admission, namespace).await?.is_empty(),
        None => false,
    })
}

async fn quotas(admission: &Admission, namespace: &str) -> Outcome<Vec<Arc<Decoded>>> {
    lookup::all(&admission.storage, "v1", "ResourceQuota", Some(namespace)).await
}

/// A quota is not charged for what is written to itself.
fn is_itself(change: Change<'_>, quota: &Value) -> bool {
    KindStrategy::for_kind(change.kind).quota == QuotaPolicy::ChargedToOthers && change.name() == meta::name(quota)
}

fn key(quota: &Value) -> String {
    let kind = kinds::by_kind("v1", "ResourceQuota").expect("quotas are served");
    keys::object(kind, Some(meta::namespace(quota)), meta::name(quota))
}

fn write(quota: &Value, expect: Expect, used: &Amounts) -> Charged {
    let mut next = quota.clone();
    next["status"] = quota::status(quota, used);
    Charged { key: key(quota).into(), expect, value: keys::encode(&next), quota: next }
}

/// What a quota that nobody has counted yet would show.
async fn count(admission: &Admission, quota: &Value, namespace: &str) -> Outcome<Amounts> {
    let mut used = Amounts::new();
    for kind in kinds::kinds().iter().filter(|kind| quota::may_count(quota, kind)) {
        let page = admission.storage.store.list(&keys::collection(kind, Some(namespace)), None, 0, None).await?;
        for entry in &page.entries {
            let object = keys::decode(kind, entry)?;
            pod_resources::add(&mut used, &quota::share(quota, kind, Some(&object)));
        }
    }
    Ok(used)
}
