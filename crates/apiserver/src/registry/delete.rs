//! Removes an object or marks it for deletion, as `deletion::plan` decides (spec/api.md 6.6).

use jiff::Timestamp;
use piecework_api::{kinds::Kind, meta, status::Status};
use piecework_json::Value;
use piecework_store::{Entry, Error as StoreError, Expect, Op, Transaction};

use super::{Registry, update::MAX_WRITE_RETRIES};
use crate::{
    admission::quota,
    authz::nodes,
    error::Outcome,
    identity::Identity,
    storage::{
        deletion::{self, DeleteOptions, Plan},
        keys, raw_deletion,
    },
    strategy::KindStrategy,
};

/// What became of the object.
pub(crate) struct Deleted {
    pub(crate) object: Value,
    /// Where `object` is only an outline: what was stored, with the revision of its removal.
    pub(crate) undecoded: Option<Entry>,
    /// None: it is still there.
    pub(crate) removed_at: Option<Timestamp>,
    pub(crate) warnings: Vec<String>,
}

impl Deleted {
    fn new(object: Value, removed_at: Option<Timestamp>, warnings: Vec<String>) -> Self {
        Deleted { object, undecoded: None, removed_at, warnings }
    }
}

/// Removes or marks one object, trying again when it changes in between.
pub(crate) async fn remove(
    registry: &Registry,
    by: &Identity,
    kind: &'static Kind,
    namespace: Option<&str>,
    name: &str,
    options: &DeleteOptions,
) -> Outcome<Deleted> {
    if let Some(reason) = (KindStrategy::for_kind(kind).deny_deletion)(name) {
        return Err(Status::forbidden(kind, name, reason).into());
    }
    let key = keys::object(kind, namespace, name);
    let mut entry = registry.storage.store.get(&key).await?.0;
    if let Some(current) = entry.as_ref().filter(|entry| !options.dry_run && raw_deletion::is_undecoded(&registry.storage, kind, entry))
        && !quota::any(&registry.admission, namespace).await?
        && let Some(deleted) = remove_undecoded(registry, by, kind, current, options).await?
    {
        return Ok(deleted);
    }
    for _ in 0..=MAX_WRITE_RETRIES {
        let Some(current) = entry else { return Err(Status::not_found(kind, name).into()) };
        let object = registry.storage.decoded.get(kind, &current)?.object.clone();
        nodes::check_own(by, kind, &object)?;
        check_preconditions(kind, name, options, &object)?;
        let (plan, warnings) = deletion::plan(kind, &object, options, registry.storage.now());
        let (mut after, removed) = match plan {
            Plan::Keep => return Ok(Deleted::new(object, None, warnings)),
            Plan::Remove => (object, true),
            Plan::Store(marked) => (marked, false),
        };
        if options.dry_run {
            return Ok(Deleted::new(after, removed.then(|| registry.storage.now()), warnings));
        }
        let expect = Expect::Revision(current.mod_revision);
        let op = if removed {
            Op::Delete { key: key.as_str().into(), expect }
        } else {
            Op::Put { key: key.as_str().into(), expect, value: keys::encode(&after) }
        };
        let change = quota::Change { kind, namespace, asked: name, old: Some(&after).filter(|_| removed), new: None };
        let charge = quota::charge(&registry.admission, change).await?;
        match charge.commit(&*registry.storage.store, Transaction { ops: vec![op], relaxed: keys::relaxed(kind) }).await {
            Ok(committed) => {
                keys::set_revision(&mut after, committed.revision);
                return Ok(Deleted::new(after, removed.then(|| registry.storage.removed_at(committed.revision)), warnings));
            }
            Err(StoreError::Conflict { key: other, actual }) if *other == *key => entry = actual,
            Err(StoreError::Conflict { .. }) => entry = registry.storage.store.get(&key).await?.0,
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::object_modified(kind, name).into())
}

/// None: there is more to do than to take it out of the store, or it has changed.
async fn remove_undecoded(
    registry: &Registry,
    by: &Identity,
    kind: &Kind,
    entry: &Entry,
    options: &DeleteOptions,
) -> Outcome<Option<Deleted>> {
    let Some(object) = raw_deletion::outline(entry) else { return Ok(None) };
    nodes::check_own(by, kind, &object)?;
    check_preconditions(kind, keys::name(&entry.key), options, &object)?;
    let (Plan::Remove, warnings) = deletion::plan(kind, &object, options, registry.storage.now()) else { return Ok(None) };
    let op = Op::Delete { key: entry.key.clone(), expect: Expect::Revision(entry.mod_revision) };
    match registry.storage.store.commit(Transaction { ops: vec![op], relaxed: keys::relaxed(kind) }).await {
        Ok(committed) => {
            let undecoded = Some(Entry { mod_revision: committed.revision, ..entry.clone() });
            Ok(Some(Deleted { object, undecoded, removed_at: Some(registry.storage.removed_at(committed.revision)), warnings }))
        }
        Err(StoreError::Conflict { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// 409 when the object is not the one, or not in the state, that the caller meant.
pub(crate) fn check_preconditions(kind: &Kind, name: &str, options: &DeleteOptions, object: &Value) -> Outcome<()> {
    let checks = [
        ("UID", &options.uid, meta::uid(object), "The object might have been deleted and then recreated"),
        ("ResourceVersion", &options.resource_version, meta::resource_version(object), "The object might have been modified"),
    ];
    for (what, wanted, actual, guess) in checks {
        let Some(wanted) = wanted.as_deref().filter(|wanted| *wanted != actual) else { continue };
        let why = format!("the {what} in the precondition ({wanted}) does not match the {what} in record ({actual}). {guess}");
        return Err(Status::not_as_expected(kind, name, &why).into());
    }
    Ok(())
}
