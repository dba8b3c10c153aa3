//! Creates objects: naming, defaults, admission and validation (spec/api.md 6.1).
//!
//! The object and its quota charges are stored in one transaction.

use std::sync::Arc;

use piecework_api::{
    defaults,
    kinds::Kind,
    managed_fields::{self, Applied, Author},
    meta, names,
    status::Status,
    strategy::{self, warnings},
    validation,
};
use piecework_json::Value;
use piecework_store::{Error as StoreError, Expect, Op, Transaction};

use super::{Registry, bootstrap, update::MAX_WRITE_RETRIES};
use crate::{
    admission::{self, NamespaceDefaults, Review, namespace_lifecycle, quota},
    error::{Failure, Outcome},
    identity::Identity,
    storage::{
        cache::Decoded,
        capacity::{self, Growth},
        keys,
    },
};

/// Tries to find a free generated name (spec/api.md 6.1).
pub const MAX_GENERATED_NAME_TRIES: usize = 8;

/// Who owns the fields of a new object.
#[derive(Clone, Copy)]
pub(crate) enum Owner<'a> {
    /// Nobody: the server made it.
    Nobody,
    /// This manager, all that was in the request.
    Creator(&'a str),
    /// This manager, what it applied.
    Applier(&'a Applied, &'a str),
}

/// An object that the server itself makes.
pub(crate) async fn insert(
    registry: &Registry,
    by: &Identity,
    kind: &'static Kind,
    namespace: Option<&str>,
    object: Value,
    dry_run: bool,
) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    insert_as(registry, by, kind, namespace, object, dry_run, Owner::Nobody).await
}

/// Everything after decoding: names, defaults, strategy, validation, one transaction. Out: the object with its resourceVersion, and
/// warnings.
pub(crate) async fn insert_as(
    registry: &Registry,
    by: &Identity,
    kind: &'static Kind,
    namespace: Option<&str>,
    mut object: Value,
    dry_run: bool,
    owner: Owner<'_>,
) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    if meta::resource_version(&object).parse().is_ok_and(|version: u64| version > 0) {
        return Err(Status::failure(500, "", "resourceVersion should not be set on objects to be created").into());
    }
    // Before defaults and admission multiply its parts; what they add, validation counts.
    if let Some(excess) = validation::excess(kind, &object, None) {
        return Err(Status::invalid(kind, meta::name(&object), vec![excess]).into());
    }
    reset_metadata(registry, kind, namespace, &mut object)?;
    let repeated = warnings::repeated_owners(&meta::unite_owner_references(&mut object));
    let open = match namespace.filter(|_| kind.namespaced()) {
        Some(namespace) => Some(namespace_lifecycle::accepts_new(&registry.storage, kind, meta::name(&object), namespace).await?),
        None => None,
    };
    let base = object["metadata"]["generateName"].as_str().unwrap_or("").to_owned();
    let generate = meta::name(&object).is_empty() && !base.is_empty();
    let tries = if generate { MAX_GENERATED_NAME_TRIES } else { 1 };
    let mut name = meta::name(&object).to_owned();
    let (mut names_taken, mut turns_lost) = (0, 0);
    while names_taken < tries {
        let turn = admission::turn(&registry.admission, kind, &object, None).await?;
        // Only a name that is made up and what a turn is for may need another try.
        let mut candidate = if generate || turn.is_some() { object.clone() } else { std::mem::take(&mut object) };
        if generate {
            name = names::generate(&base, registry.identifiers.suffix());
            candidate["metadata"]["name"] = Value::from(name.clone());
        }
        let asked = if generate { &base } else { &name };
        let review = Review { admission: &registry.admission, by, kind, namespace, asked, old: None, dry_run };
        defaults::apply(kind, &mut candidate);
        // Before admission: what it fills in is nobody's, and everybody may apply it.
        own(registry, kind, &mut candidate, owner);
        admission::decide(&review, &mut candidate).await?;
        let mut warnings = prepare(registry, kind, &mut candidate);
        warnings.extend(repeated.clone());
        let defaults = admission::complete(&review, &mut candidate).await?;
        if let Some(namespace) = namespace
            && defaults == NamespaceDefaults::Missing
            && !dry_run
        {
            // Boxed because it creates objects through this function.
            Box::pin(bootstrap::add_default_objects(registry, namespace)).await?;
        }
        valid(kind, &candidate)?;
        warnings.extend(admission::check(&review, &candidate).await?);
        match store(registry, &review, candidate, turn.as_ref().map(|turn| &turn.op), open.clone()).await {
            Ok(stored) => return Ok((stored, warnings)),
            Err(Lost::Failed(failure)) => return Err(failure),
            Err(Lost::Name) => names_taken += 1,
            Err(Lost::Turn) if turns_lost < MAX_WRITE_RETRIES => turns_lost += 1,
            Err(Lost::Turn) => return Err(Status::object_modified(kind, &name).into()),
        }
    }
    let refusal = if generate { Status::no_free_name(kind, &name) } else { Status::already_exists(kind, &name) };
    Err(taken(registry, kind, namespace, &name, refusal).await)
}

/// 409 for a name that is taken. Whoever creates an object anew has to know that the old one is only on its way out.
async fn taken(registry: &Registry, kind: &Kind, namespace: Option<&str>, name: &str, mut status: Status) -> Failure {
    let found = registry.storage.store.get(&keys::object(kind, namespace, name)).await.ok().and_then(|(entry, _)| entry);
    if found.and_then(|entry| registry.storage.decoded.get(kind, &entry).ok()).is_some_and(|found| meta::deleting(&found.object)) {
        status.message = format!("object is being deleted: {}", status.message);
    }
    status.into()
}

/// Fields that only the server sets are dropped; uid and namespace are set.
fn reset_metadata(registry: &Registry, kind: &Kind, namespace: Option<&str>, object: &mut Value) -> Outcome<()> {
    check_namespace(kind, namespace, object)?;
    let Some(fields) = object.as_object_mut() else { return Err(Status::bad_request("the body is not an object").into()) };
    let metadata = fields.get_or_insert_with("metadata", || Value::Object(Default::default()));
    let Some(metadata) = metadata.as_object_mut() else { return Err(Status::bad_request("metadata is not an object").into()) };
    for field in [
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "selfLink",
        "managedFields",
        "resourceVersion",
        "generation",
    ] {
        metadata.remove(field);
    }
    metadata.insert("uid", Value::from(registry.identifiers.uid()));
    match namespace.filter(|_| kind.namespaced()) {
        Some(namespace) => metadata.insert("namespace", Value::from(namespace)),
        None => metadata.remove("namespace"),
    };
    Ok(())
}

/// 400 for a name other than that of the URL.
pub(crate) fn check_name(written: &str, on_url: &str) -> Outcome<()> {
    if written == on_url {
        return Ok(());
    }
    Err(Status::bad_request(format!("the name of the object ({written}) does not match the name on the URL ({on_url})")).into())
}

/// The namespace of the body, if any, must be that of the URL. Many charts write one into objects that have none: there it means nothing.
pub(crate) fn check_namespace(kind: &Kind, namespace: Option<&str>, object: &Value) -> Outcome<()> {
    let written = meta::namespace(object);
    let matches = written.is_empty() || !kind.namespaced() || Some(written) == namespace;
    if matches {
        return Ok(());
    }
    Err(Status::bad_request("the namespace of the provided object does not match the namespace sent on the request").into())
}

/// Makes an object that the server itself wrote ready to be stored, without admission.
pub(crate) fn complete(registry: &Registry, kind: &'static Kind, namespace: Option<&str>, object: &mut Value) -> Outcome<()> {
    reset_metadata(registry, kind, namespace, object)?;
    prepare(registry, kind, object);
    valid(kind, object)
}

fn own(registry: &Registry, kind: &Kind, object: &mut Value, owner: Owner<'_>) {
    let time = registry.storage.time();
    let author = |manager| Author { manager, subresource: "", time: &time };
    match owner {
        Owner::Nobody => {}
        Owner::Creator(manager) => managed_fields::create(kind, object, &author(manager)),
        Owner::Applier(applied, manager) => applied.clone().settle(object, None, &author(manager)),
    }
}

fn prepare(registry: &Registry, kind: &Kind, object: &mut Value) -> Vec<String> {
    defaults::apply(kind, object);
    let warnings = strategy::prepare_create(kind, object, registry.storage.now());
    // Once more, because labels that the strategy generates take part in defaults (spec/api.md 4.3).
    defaults::apply(kind, object);
    warnings
}

fn valid(kind: &Kind, object: &Value) -> Outcome<()> {
    let errors = validation::create(kind, object);
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid(kind, meta::name(object), errors).into()) }
}

/// Why an object was not stored.
enum Lost {
    /// The name is taken.
    Name,
    /// Another server chose at the same time; `decide` anew.
    Turn,
    Failed(Failure),
}

impl<E: Into<Failure>> From<E> for Lost {
    fn from(error: E) -> Self {
        Lost::Failed(error.into())
    }
}

/// `open`: the condition that the namespace takes new objects.
async fn store(
    registry: &Registry,
    review: &Review<'_>,
    mut object: Value,
    turn: Option<&Op>,
    mut open: Option<Op>,
) -> Result<Arc<Decoded>, Lost> {
    let Review { by, kind, namespace, asked, dry_run, .. } = *review;
    let key: Arc<str> = keys::object(kind, namespace, meta::name(&object)).into();
    let value = keys::within_limit(keys::encode(&object), 0)?;
    for _ in 0..=MAX_WRITE_RETRIES {
        let change = quota::Change { kind, namespace, asked, old: None, new: Some(&object) };
        let charge = quota::charge(&registry.admission, change).await?;
        if dry_run {
            let (existing, _) = registry.storage.store.get(&key).await?;
            return if existing.is_some() { Err(Lost::Name) } else { Ok(Decoded::unstored(object)) };
        }
        capacity::check(&registry.storage, by, &key, Growth::NewObject)?;
        let mut ops = vec![Op::Put { key: key.clone(), expect: Expect::Absent, value: value.clone() }];
        ops.extend(turn.into_iter().chain(&open).cloned());
        let announced = registry.storage.decoded.announce(kind, &value, object);
        match charge.commit(&*registry.storage.store, Transaction { ops, relaxed: keys::relaxed(kind) }).await {
            Ok(committed) => return Ok(announced.stored(&key, committed.revision)),
            Err(StoreError::Conflict { key: other, .. }) if &*other == admission::TURN => return Err(Lost::Turn),
            Err(StoreError::Conflict { key: other, .. }) if other != key => {
                object = announced.refused();
                if let (Some(open), Some(namespace)) = (open.as_mut().filter(|open| *open.key() == other), namespace) {
                    *open = namespace_lifecycle::accepts_new(&registry.storage, kind, meta::name(&object), namespace).await?;
                }
            }
            Err(StoreError::Conflict { .. }) => return Err(Lost::Name),
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::object_modified(kind, meta::name(&object)).into())
}
