//! PUT, and the part that PUT and PATCH share (spec/api.md 6.2, 6.6, 6.11).
//!
//! In: a function from the stored object to the wanted one. Out: the object as stored. Never: a write that changes nothing; a write over a
//! state that was not looked at.

use std::sync::Arc;

use axum::body::Body;
use piecework_api::{
    decode, defaults,
    kinds::Kind,
    managed_fields::{self, Applied, Author},
    meta,
    status::Status,
    strategy::{self, warnings},
    validation,
};
use piecework_json::Value;
use piecework_store::{Error as StoreError, Expect, Op, Revision, Transaction};

use crate::{
    admission::{self, Review, quota},
    authentication::Identity,
    body,
    capacity::{self, Growth},
    create,
    decoded::{Announced, Decoded},
    deletion,
    failure::{Failure, Outcome},
    found::Found,
    keys,
    negotiation::{self, Shape},
    object_text::Earlier,
    path::ResourcePath,
    render,
    respond::Answer,
    state::{Exchange, State},
    write_options,
};

/// How often a write is tried again after somebody else changed the object in between. A client that named no version is to win in the end,
/// as upstream, where only the request's deadline ends this; of many writers one wins each time, so nobody comes near this number.
pub const MAX_WRITE_RETRIES: usize = 10_000;

/// Which part of the object the path addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Main,
    Status,
    /// The decision about a certificate request: `status.conditions`.
    Approval,
    /// `spec.finalizers` of a namespace.
    Finalize,
    /// `spec.ephemeralContainers` of a Pod.
    EphemeralContainers,
}

impl Part {
    pub(crate) fn of(subresource: Option<&str>) -> Option<Self> {
        match subresource {
            None => Some(Part::Main),
            Some("status") => Some(Part::Status),
            Some("approval") => Some(Part::Approval),
            Some("finalize") => Some(Part::Finalize),
            Some("ephemeralcontainers") => Some(Part::EphemeralContainers),
            Some(_) => None,
        }
    }
}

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

pub(crate) async fn put(exchange: &Exchange, path: &ResourcePath, name: &str, part: Part, content: Body) -> Outcome<Answer> {
    let kind = path.kind;
    let options = write_options::read(&exchange.query, "UpdateOptions")?;
    let representation = negotiation::representation(&exchange.headers, Shape::One)?;
    let bytes = exchange.read(content).await?;
    let (value, duplicates) = body::object(kind, &exchange.headers, &bytes)?;
    let decoded = decode::object(kind, value, duplicates, options.validation)?;
    let write = Write { kind, namespace: path.namespace.as_deref(), name, part, dry_run: options.dry_run, by: &exchange.caller };
    let wanted = decoded.object;
    let manager = options.manager(&exchange.headers);
    let written = self::write(&exchange.state, &write, Some(&manager), |_| {
        Ok(Wanted { object: wanted.clone(), warnings: Vec::new(), applied: None })
    })
    .await;
    let creates = kind.create_on_update && part == Part::Main && meta::name(&wanted) == name;
    let missing = matches!(&written, Err(Failure::Status(status)) if status.code == 404);
    let created = missing && creates;
    if created {
        // Who has read the object before it was deleted must not bring it back.
        check_uid(kind, name, meta::uid(&wanted), "")?;
    }
    let (object, warnings) = if created { create::put(exchange, &write, wanted, &manager).await? } else { written? };
    let body = render::stored(&exchange.state, kind, &object, representation, &exchange.query)?;
    let answer = if created { Answer::created(body) } else { Answer::ok(body) };
    Ok(answer.warned(decoded.warnings).warned(warnings))
}

/// A write by the server itself, which owns no fields.
pub(crate) async fn apply(
    state: &Arc<State>,
    write: &Write<'_>,
    mut make: impl FnMut(&Value) -> Outcome<(Value, Vec<String>)>,
) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    self::write(state, write, None, |old| make(old).map(|(object, warnings)| Wanted { object, warnings, applied: None })).await
}

/// Reads, asks `make` for the wanted object, stores it; again when the object changed in between.
pub(crate) async fn write(
    state: &Arc<State>,
    write: &Write<'_>,
    manager: Option<&str>,
    mut make: impl FnMut(&Value) -> Outcome<Wanted>,
) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    let key = keys::object(write.kind, write.namespace, write.name);
    let mut entry = state.store.get(&key).await?.0;
    for _ in 0..=MAX_WRITE_RETRIES {
        let Some(current) = entry else { return Err(Status::not_found(write.kind, write.name).into()) };
        let decoded = state.decoded.get(write.kind, &current)?;
        let old = &decoded.object;
        crate::access::nodes::check_own(write.by, write.kind, old)?;
        let mut wanted = make(old)?;
        let repeated = meta::unite_owner_references(&mut wanted.object);
        let sent = wanted.object.get_mut("metadata").and_then(Value::as_object_mut).and_then(|map| map.remove("managedFields"));
        let mut warnings = wanted.warnings;
        warnings.extend(warnings::repeated_owners(&repeated));
        let (mut new, more) = admit(state, write, old, wanted.object)?;
        warnings.extend(more);
        let time = state.time();
        match (wanted.applied, manager) {
            (Some(applied), Some(manager)) => applied.settle(&mut new, Some(old), &write.author(manager, &time)),
            (None, Some(manager)) => managed_fields::update(write.kind, &mut new, old, sent.as_ref(), &write.author(manager, &time)),
            (_, None) => managed_fields::keep(&mut new, old),
        }
        if keys::same(old, &new) {
            return Ok((decoded, warnings));
        }
        let review = Review {
            state,
            by: write.by,
            kind: write.kind,
            namespace: write.namespace,
            asked: write.name,
            old: Some(old),
            dry_run: write.dry_run,
        };
        let turn = admission::turn(state, write.kind, &new, Some(old)).await?;
        admission::allocate(&review, &mut new).await?;
        warnings.extend(admission::check(&review, &new).await?);
        admission::certificates::check_part(&review, write.part, &new).await?;
        let expect = Expect::Revision(current.mod_revision);
        let gone = deletion::complete(write.kind, &new);
        let earlier = Found::as_stored(state, write.kind, &current).map(|_| Earlier { object: old, text: &current.value });
        let value = if gone { None } else { Some(keys::within_limit(keys::encode_after(&new, earlier), current.value.len())?) };
        if let bytes @ 1.. = value.as_ref().filter(|_| !write.dry_run).map_or(0, |value| value.len().saturating_sub(current.value.len())) {
            capacity::check(state, write.by, &key, Growth::LargerObject(bytes))?;
        }
        let op = match &value {
            None => Op::Delete { key: key.as_str().into(), expect },
            Some(value) => Op::Put { key: key.as_str().into(), expect, value: value.clone() },
        };
        let after = Some(&new).filter(|_| !gone);
        let change = quota::Change { kind: write.kind, namespace: write.namespace, asked: write.name, old: Some(old), new: after };
        let charge = quota::charge(state, change).await?;
        if write.dry_run {
            keys::set_revision(&mut new, current.mod_revision);
            return Ok((Decoded::unstored(new), warnings));
        }
        let ops = std::iter::once(op).chain(turn.iter().map(|turn| turn.op.clone())).collect();
        let written = match &value {
            Some(value) => Written::Put(state.decoded.announce(write.kind, value, new)),
            None => {
                // The last version that there was, as upstream.
                keys::set_revision(&mut new, current.mod_revision);
                Written::Removed(new)
            }
        };
        match charge.commit(&*state.store, Transaction { ops, relaxed: keys::relaxed(write.kind) }).await {
            Ok(committed) => return Ok((written.done(&key, committed.revision), warnings)),
            Err(StoreError::Conflict { key: other, actual }) if *other == *key => entry = actual,
            Err(StoreError::Conflict { .. }) => entry = state.store.get(&key).await?.0,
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
fn admit(state: &State, write: &Write<'_>, old: &Value, mut new: Value) -> Outcome<(Value, Vec<String>)> {
    let kind = write.kind;
    check_identity(write, old, &new)?;
    if let Some(metadata) = new.get_mut("metadata").and_then(Value::as_object_mut).filter(|_| !kind.namespaced()) {
        metadata.remove("namespace");
    }
    let (warnings, errors) = match write.part {
        Part::Main => {
            defaults::apply_again(kind, &mut new, old);
            let warnings = strategy::prepare_update(kind, &mut new, old);
            strategy::record_schedule_change(kind, &mut new, old, state.now());
            (warnings, validation::update(kind, &new, old))
        }
        Part::Status => {
            strategy::prepare_status_update(kind, &mut new, old);
            strategy::date_phase(kind, &mut new, old, state.now());
            strategy::record_schedule_change(kind, &mut new, old, state.now());
            defaults::apply_again(kind, &mut new, old);
            (Vec::new(), validation::status_update(kind, &new, old))
        }
        Part::Approval => {
            strategy::prepare_approval_update(kind, &mut new, old, state.now());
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
