//! The read-modify-write loop behind PUT and PATCH (spec/api.md 6.2, 6.6, 6.11).
//!
//! Each write is conditional on the revision it read. A write that changes nothing is skipped.

use std::sync::Arc;

use piecework_api::{
    defaults,
    kinds::Kind,
    managed_fields::{self, Applied, Author},
    meta,
    status::Status,
    strategy::{self, warnings},
    validation,
};
use piecework_json::Value;
use piecework_store::{Error as StoreError, Expect, Op, Revision, Transaction};

use super::{Registry, create};
use crate::{
    admission::{self, Review, quota},
    authz::nodes,
    error::Outcome,
    identity::Identity,
    request::subresource::Part,
    storage::{
        cache::{Announced, Decoded},
        capacity::{self, Growth},
        deletion, keys,
        list_item::Found,
        object_json::Earlier,
    },
};

/// How often a write is tried again after somebody else changed the object in between. A client that named no version is to win in the end,
/// as upstream, where only the request's deadline ends this; of many writers one wins each time, so nobody comes near this number.
pub const MAX_WRITE_RETRIES: usize = 10_000;

/// What is being written.
pub(crate) struct Write<'a> {
    pub(crate) kind: &'static Kind,
    pub(crate) namespace: Option<&'a str>,
    pub(crate) name: &'a str,
    pub(crate) part: Part,
    pub(crate) dry_run: bool,
    pub(crate) by: &'a Identity,
}

impl Write<'_> {
    /// Who owns what this write changes.
    pub(crate) fn author<'a>(&self, manager: &'a str, time: &'a str) -> Author<'a> {
        let subresource = match self.part {
            Part::Main => "",
            Part::Status => "status",
            Part::Approval => "approval",
            Part::Finalize => "finalize",
            Part::EphemeralContainers => "ephemeralcontainers",
        };
        Author { manager, subresource, time }
    }
}

/// What an object shall become.
pub(crate) struct Wanted {
    pub(crate) object: Value,
    pub(crate) warnings: Vec<String>,
    /// The owners that an apply results in.
    pub(crate) applied: Option<Applied>,
}

/// A write by the server itself, which owns no fields.
pub(crate) async fn apply(
    registry: &Registry,
    write: &Write<'_>,
    mut make: impl FnMut(&Value) -> Outcome<(Value, Vec<String>)>,
) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    self::write(registry, write, None, |old| make(old).map(|(object, warnings)| Wanted { object, warnings, applied: None })).await
}

/// Reads, asks `make` for the wanted object, stores it; again when the object changed in between.
pub(crate) async fn write(
    registry: &Registry,
    write: &Write<'_>,
    manager: Option<&str>,
    mut make: impl FnMut(&Value) -> Outcome<Wanted>,
) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    let key = keys::object(write.kind, write.namespace, write.name);
    let mut entry = registry.storage.store.get(&key).await?.0;
    for _ in 0..=MAX_WRITE_RETRIES {
        let Some(current) = entry else { return Err(Status::not_found(write.kind, write.name).into()) };
        let decoded = registry.storage.decoded.get(write.kind, &current)?;
        let old = &decoded.object;
        nodes::check_own(write.by, write.kind, old)?;
        let mut wanted = make(old)?;
        let repeated = meta::unite_owner_references(&mut wanted.object);
        let sent = wanted.object.get_mut("metadata").and_then(Value::as_object_mut).and_then(|map| map.remove("managedFields"));
        let mut warnings = wanted.warnings;
        warnings.extend(warnings::repeated_owners(&repeated));
        let (mut new, more) = admit(registry, write, old, wanted.object)?;
        warnings.extend(more);
        let time = registry.storage.time();
        match (wanted.applied, manager) {
            (Some(applied), Some(manager)) => applied.settle(&mut new, Some(old), &write.author(manager, &time)),
            (None, Some(manager)) => managed_fields::update(write.kind, &mut new, old, sent.as_ref(), &write.author(manager, &time)),
            (_, None) => managed_fields::keep(&mut new, old),
        }
        if keys::same(old, &new) {
            return Ok((decoded, warnings));
        }
        let review = Review {
            admission: &registry.admission,
            by: write.by,
            kind: write.kind,
            namespace: write.namespace,
            asked: write.name,
            old: Some(old),
            dry_run: write.dry_run,
        };
        let turn = admission::turn(&registry.admission, write.kind, &new, Some(old)).await?;
        admission::allocate(&review, &mut new).await?;
        warnings.extend(admission::check(&review, &new).await?);
        admission::certificates::check_part(&review, write.part, &new).await?;
        let expect = Expect::Revision(current.mod_revision);
        let gone = deletion::complete(write.kind, &new);
        let earlier = Found::as_stored(&registry.storage, write.kind, &current).map(|_| Earlier { object: old, text: &current.value });
        let value = if gone { None } else { Some(keys::within_limit(keys::encode_after(&new, earlier), current.value.len())?) };
        if let bytes @ 1.. = value.as_ref().filter(|_| !write.dry_run).map_or(0, |value| value.len().saturating_sub(current.value.len())) {
            capacity::check(&registry.storage, write.by, &key, Growth::LargerObject(bytes))?;
        }
        let op = match &value {
            None => Op::Delete { key: key.as_str().into(), expect },
            Some(value) => Op::Put { key: key.as_str().into(), expect, value: value.clone() },
        };
        let after = Some(&new).filter(|_| !gone);
        let change = quota::Change { kind: write.kind, namespace: write.namespace, asked: write.name, old: Some(old), new: after };
        let charge = quota::charge(&registry.admission, change).await?;
        if write.dry_run {
            keys::set_revision(&mut new, current.mod_revision);
            return Ok((Decoded::unstored(new), warnings));
        }
        let ops = std::iter::once(op).chain(turn.iter().map(|turn| turn.op.clone())).collect();
        let written = match &value {
            Some(value) => Written::Put(registry.storage.decoded.announce(write.kind, value, new)),
            None => {
                // The last version that there was, as upstream.
                keys::set_revision(&mut new, current.mod_revision);
                Written::Removed(new)
            }
        };
        match charge.commit(&*registry.storage.store, Transaction { ops, relaxed: keys::relaxed(write.kind) }).await {
            Ok(committed) => return Ok((written.done(&key, committed.revision), warnings)),
            Err(StoreError::Conflict { key: other, actual }) if *other == *key => entry = actual,
            Err(StoreError::Conflict { .. }) => entry = registry.storage.store.get(&key).await?.0,
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::object_modified(write.kind, write.name).into())
}

/// What a commit does to the object.
enum Written<'a> {
    Put(Announced<'a>),
    Removed(Value),
}

impl Written<'_> {
    fn done(self, key: &str, revision: Revision) -> Arc<Decoded> {
        match self {
            Written::Put(announced) => announced.stored(key, revision),
            Written::Removed(object) => Decoded::unstored(object),
        }
    }
}

/// Checks the wanted object against the stored one and completes it.
fn admit(registry: &Registry, write: &Write<'_>, old: &Value, mut new: Value) -> Outcome<(Value, Vec<String>)> {
    let kind = write.kind;
    check_identity(write, old, &new)?;
    if let Some(metadata) = new.get_mut("metadata").and_then(Value::as_object_mut).filter(|_| !kind.namespaced()) {
        metadata.remove("namespace");
    }
    let (warnings, errors) = match write.part {
        Part::Main => {
            defaults::apply_again(kind, &mut new, old);
            let warnings = strategy::prepare_update(kind, &mut new, old);
            strategy::record_schedule_change(kind, &mut new, old, registry.storage.now());
            (warnings, validation::update(kind, &new, old))
        }
        Part::Status => {
            strategy::prepare_status_update(kind, &mut new, old);
            strategy::date_phase(kind, &mut new, old, registry.storage.now());
            strategy::record_schedule_change(kind, &mut new, old, registry.storage.now());
            defaults::apply_again(kind, &mut new, old);
            (Vec::new(), validation::status_update(kind, &new, old))
        }
        Part::Approval => {
            strategy::prepare_approval_update(kind, &mut new, old, registry.storage.now());
            defaults::apply_again(kind, &mut new, old);
            (Vec::new(), validation::approval_update(kind, &new, old))
        }
        Part::EphemeralContainers => {
            let warnings = strategy::prepare_ephemeral_update(kind, &mut new, old);
            (warnings, validation::ephemeral_update(kind, &new, old))
        }
        Part::Finalize => {
            strategy::prepare_finalize(kind, &mut new, old);
            defaults::apply_again(kind, &mut new, old);
            (Vec::new(), validation::finalize_update(kind, &new, old))
        }
    };
    if errors.is_empty() { Ok((new, warnings)) } else { Err(Status::invalid(kind, write.name, errors).into()) }
}

/// 400 when an object says that it has another name, or lies in another namespace, than the URL.
pub(crate) fn check_names(write: &Write<'_>, object: &Value) -> Outcome<()> {
    create::check_namespace(write.kind, write.namespace, object)?;
    let (written, name) = (meta::name(object), write.name);
    if written.is_empty() {
        let why = format!("the name of the object ({name} based on URL) was undeterminable: name must be provided");
        return Err(Status::bad_request(why).into());
    }
    create::check_name(written, name)
}

fn check_identity(write: &Write<'_>, old: &Value, new: &Value) -> Outcome<()> {
    let (kind, name) = (write.kind, write.name);
    check_names(write, new)?;
    check_uid(kind, name, meta::uid(new), meta::uid(old))?;
    // A version of 0 is none.
    let version = Some(meta::resource_version(new)).filter(|version| version.parse() != Ok(0_u64)).unwrap_or_default();
    match version {
        "" if kind.unconditional_update || write.part == Part::Finalize => Ok(()),
        "" => Err(Status::version_required(kind, name).into()),
        version if version == meta::resource_version(old) => Ok(()),
        _ => Err(Status::object_modified(kind, name).into()),
    }
}

/// 409 when a uid was given and is not the object's.
pub(crate) fn check_uid(kind: &Kind, name: &str, wanted: &str, actual: &str) -> Outcome<()> {
    if wanted.is_empty() || wanted == actual {
        return Ok(());
    }
    let why = format!("Precondition failed: UID in precondition: {wanted}, UID in object meta: {actual}");
    Err(Status::conflict(kind, name, &why).into())
}
