//! Assigns names to CustomResourceDefinitions (spec/custom-resources.md 1).
//!
//! Names are taken and released under the allocation lock, in the transaction that writes the
//! definition. No two definitions therefore hold one name, and none waits for a free name.

use piecework_api::{custom, meta};
use piecework_json::Value;
use piecework_store::{Entry, Expect, Op};

use super::{AdmissionReview, AllocationGuard, acquire_allocation_lock};
use crate::{error::ApiResult, storage::keys, strategy::KindStrategy};

/// Returns true if the write may take or release a name.
fn may_allocate(crd: &Value, old: Option<&Value>) -> bool {
    old.is_none_or(custom::has_pending_names)
        || custom::has_pending_names(crd)
        || meta::is_deleting(crd)
}

/// Takes the allocation lock if necessary, and sets the accepted names and their conditions. Call
/// it after validation and webhooks, which are slow, and keep the lock until the commit.
pub(crate) async fn allocate<'a>(
    review: &AdmissionReview<'a>,
    crd: &mut Value,
) -> ApiResult<Option<AllocationGuard<'a>>> {
    if !may_allocate(crd, review.old) {
        return Ok(None);
    }
    let guard = acquire_allocation_lock(review.admission).await?;
    let (_, others) = list_others(review, crd).await?;
    custom::accept_names(crd, &others, review.admission.storage.now());
    Ok(Some(guard))
}

/// Returns the writes that hand the names which an update releases to the definitions that wait for
/// them. `after` is `None` for a removal. The caller must hold the allocation lock.
pub(crate) async fn hand_over(
    review: &AdmissionReview<'_>,
    after: Option<&Value>,
) -> ApiResult<Vec<Op>> {
    let Some(old) = review.old.filter(|_| KindStrategy::for_kind(review.kind).is_definition) else {
        return Ok(Vec::new());
    };
    let (entries, stored) = list_others(review, old).await?;
    let mut group: Vec<Value> = stored.iter().chain(after).cloned().collect();
    let now = review.admission.storage.now();
    // A definition that takes a new name releases its previous one.
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for index in 0..stored.len() {
            if custom::has_pending_names(&group[index]) {
                let mut crd = group[index].clone();
                custom::accept_names(&mut crd, &group, now);
                has_changed |= crd != group[index];
                group[index] = crd;
            }
        }
    }
    let changed = entries.iter().enumerate().filter(|(index, _)| group[*index] != stored[*index]);
    Ok(changed
        .map(|(index, entry)| Op::Put {
            key: entry.key.clone(),
            expect: Expect::Revision(entry.mod_revision),
            value: keys::encode(&group[index]),
        })
        .collect())
}

/// Returns the entries and objects of the other definitions in the API group of `crd`.
async fn list_others(
    review: &AdmissionReview<'_>,
    crd: &Value,
) -> ApiResult<(Vec<Entry>, Vec<Value>)> {
    let storage = &review.admission.storage;
    let prefix = keys::build_prefix(review.kind, None);
    let mut entries = storage.store.list(&prefix, None, 0, None).await?.entries;
    entries.retain(|entry| {
        let name = keys::parse_name(&entry.key);
        let group = name.split_once('.').map(|(_, group)| group);
        name != meta::name(crd) && group == crd["spec"]["group"].as_str()
    });
    let objects = entries
        .iter()
        .map(|entry| storage.cache.get(review.kind, entry).map(|decoded| decoded.object.clone()))
        .collect::<ApiResult<_>>()?;
    Ok((entries, objects))
}
