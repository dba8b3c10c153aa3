//! POST of an object (spec/api.md 6.1).
//!
//! In: a decoded object. Out: the object as stored. Never: more than one store transaction; a name that somebody else holds.

use std::sync::Arc;

use axum::body::Body;
use piecework_api::{
    decode, defaults,
    kinds::Kind,
    managed_fields::{self, Applied, Author},
    meta, names,
    status::Status,
    strategy::{self, warnings},
    validation,
};
use piecework_json::Value;
use piecework_store::{Error as StoreError, Expect, Op, Transaction};

use crate::{
    admission::{self, Review, quota},
    authentication::Identity,
    authorization, body, bootstrap,
    capacity::{self, Growth},
    decoded::Decoded,
    failure::{Failure, Outcome},
    keys, namespaces,
    negotiation::{self, Shape},
    render,
    respond::Answer,
    state::{Exchange, State},
    update::{self, MAX_WRITE_RETRIES, Write},
    write_options::{self, WriteOptions},
};

/// Tries to find a free generated name (spec/api.md 6.1).
pub const MAX_GENERATED_NAME_TRIES: usize = 8;

pub(crate) async fn create(exchange: &Exchange, kind: &'static Kind, namespace: Option<&str>, content: Body) -> Outcome<Answer> {
    if kind.namespaced() && namespace.is_none() {
        return Err(Status::method_not_allowed("create", kind).into());
    }
    let options = write_options::read(&exchange.query, "CreateOptions")?;
    let representation = negotiation::representation(&exchange.headers, Shape::One)?;
    let bytes = exchange.read(content).await?;
    if exchange.peer.is_none() {
        exchange.state.own_intake.creation(namespace, bytes.len()).await;
    }
    let (value, duplicates) = body::object(kind, &exchange.headers, &bytes)?;
    let decoded = decode::object(kind, value, duplicates, options.validation)?;
    let (object, warnings) =
        brought(exchange, kind, namespace, decoded.object, options.dry_run, Owner::Creator(&options.manager(&exchange.headers))).await?;
    let body = render::stored(&exchange.state, kind, &object, representation, &exchange.query)?;
    Ok(Answer::created(body).warned(decoded.warnings).warned(warnings))
}

/// An apply of what does not exist.
pub(crate) async fn applied(
    exchange: &Exchange,
    write: &Write<'_>,
    config: &Value,
    options: &WriteOptions,
) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    update::check_names(write, config)?;
    authorization::may_create(exchange, write.kind, write.namespace, write.name).await?;
    let time = exchange.state.time();
    let manager = options.manager(&exchange.headers);
    let author = write.author(&manager, &time);
    let applied = managed_fields::apply(write.kind, None, config, &author, options.force)?;
    let object = without_version(applied.object.clone());
    brought(exchange, write.kind, write.namespace, object, options.dry_run, Owner::Applier(&applied, &manager)).await
}

/// A PUT of what does not exist, of a kind that is made so too.
pub(crate) async fn put(exchange: &Exchange, write: &Write<'_>, object: Value, manager: &str) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    authorization::may_create(exchange, write.kind, write.namespace, write.name).await?;
    let object = without_version(object);
    brought(exchange, write.kind, write.namespace, object, write.dry_run, Owner::Creator(manager)).await
}

/// `insert`, and what a new namespace gets besides.
async fn brought(
    exchange: &Exchange,
    kind: &'static Kind,
    namespace: Option<&str>,
    object: Value,
    dry_run: bool,
    owner: Owner<'_>,
) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    let made = insert_as(&exchange.state, &exchange.caller, kind, namespace, object, dry_run, owner).await?;
    if kind.kind == "Namespace" && kind.group.is_empty() && !dry_run {
        bootstrap::add_default_objects(&exchange.state, meta::name(&made.0.object)).await?;
    }
    Ok((admission::token_secret::told(exchange, made.0).await?, made.1))
}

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
    state: &Arc<State>,
    by: &Identity,
    kind: &'static Kind,
    namespace: Option<&str>,
    object: Value,
    dry_run: bool,
) -> Outcome<(Arc<Decoded>, Vec<String>)> {
    insert_as(state, by, kind, namespace, object, dry_run, Owner::Nobody).await
}

/// Everything after decoding: names, defaults, strategy, validation, one transaction. Out: the object with its resourceVersion, and
/// warnings.
pub(crate) async fn insert_as(
    state: &Arc<State>,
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
    reset_metadata(state, kind, namespace, &mut object)?;
    let repeated = warnings::repeated_owners(&meta::unite_owner_references(&mut object));
    let open = match namespace.filter(|_| kind.namespaced()) {
        Some(namespace) => Some(namespaces::accepts_new(state, kind, meta::name(&object), namespace).await?),
        None => None,
    };
    let base = object["metadata"]["generateName"].as_str().unwrap_or("").to_owned();
    let generate = meta::name(&object).is_empty() && !base.is_empty();
    let tries = if generate { MAX_GENERATED_NAME_TRIES } else { 1 };
    let mut name = meta::name(&object).to_owned();
    let (mut names_taken, mut turns_lost) = (0, 0);
    while names_taken < tries {
        let turn = admission::turn(state, kind, &object, None).await?;
        // Only a name that is made up and what a turn is for may need another try.
        let mut candidate = if generate || turn.is_some() { object.clone() } else { std::mem::take(&mut object) };
        if generate {
            name = names::generate(&base, state.identifiers.suffix());
            candidate["metadata"]["name"] = Value::from(name.clone());
        }
        let asked = if generate { &base } else { &name };
        let review = Review { state, by, kind, namespace, asked, old: None, dry_run };
        defaults::apply(kind, &mut candidate);
        // Before admission: what it fills in is nobody's, and everybody may apply it.
        own(state, kind, &mut candidate, owner);
        admission::decide(&review, &mut candidate).await?;
        let mut warnings = prepare(state, kind, &mut candidate);
        warnings.extend(repeated.clone());
        admission::complete(&review, &mut candidate).await?;
        valid(kind, &candidate)?;
        warnings.extend(admission::check(&review, &candidate).await?);
        match store(&review, candidate, turn.as_ref().map(|turn| &turn.op), open.clone()).await {
            Ok(stored) => return Ok((stored, warnings)),
            Err(Lost::Failed(failure)) => return Err(failure),
            Err(Lost::Name) => names_taken += 1,
            Err(Lost::Turn) if turns_lost < MAX_WRITE_RETRIES => turns_lost += 1,
            Err(Lost::Turn) => return Err(Status::object_modified(kind, &name).into()),
        }
    }
    let refusal = if generate { Status::no_free_name(kind, &name) } else { Status::already_exists(kind, &name) };
    Err(taken(state, kind, namespace, &name, refusal).await)
}

/// The version that the caller knew is gone with the object.
fn without_version(mut object: Value) -> Value {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
    object
}

/// 409 for a name that is taken. Whoever creates an object anew has to know that the old one is only on its way out.
async fn taken(state: &State, kind: &Kind, namespace: Option<&str>, name: &str, mut status: Status) -> Failure {
    let found = state.store.get(&keys::object(kind, namespace, name)).await.ok().and_then(|(entry, _)| entry);
    if found.and_then(|entry| state.decoded.get(kind, &entry).ok()).is_some_and(|found| meta::deleting(&found.object)) {
        status.message = format!("object is being deleted: {}", status.message);
    }
    status.into()
}

/// Fields that only the server sets are dropped; uid and namespace are set.
fn reset_metadata(state: &State, kind: &Kind, namespace: Option<&str>, object: &mut Value) -> Outcome<()> {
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
    metadata.insert("uid", Value::from(state.identifiers.uid()));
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
pub(crate) fn complete(state: &State, kind: &'static Kind, namespace: Option<&str>, object: &mut Value) -> Outcome<()> {
    reset_metadata(state, kind, namespace, object)?;
    prepare(state, kind, object);
    valid(kind, object)
}

fn own(state: &State, kind: &Kind, object: &mut Value, owner: Owner<'_>) {
    let time = state.time();
    let author = |manager| Author { manager, subresource: "", time: &time };
    match owner {
        Owner::Nobody => {}
        Owner::Creator(manager) => managed_fields::create(kind, object, &author(manager)),
        Owner::Applier(applied, manager) => applied.clone().settle(object, None, &author(manager)),
    }
}

fn prepare(state: &State, kind: &Kind, object: &mut Value) -> Vec<String> {
    defaults::apply(kind, object);
    let warnings = strategy::prepare_create(kind, object, state.now());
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
async fn store(review: &Review<'_>, mut object: Value, turn: Option<&Op>, mut open: Option<Op>) -> Result<Arc<Decoded>, Lost> {
    let Review { state, by, kind, namespace, asked, dry_run, .. } = *review;
    let key: Arc<str> = keys::object(kind, namespace, meta::name(&object)).into();
    let value = keys::within_limit(keys::encode(&object), 0)?;
    for _ in 0..=MAX_WRITE_RETRIES {
        let change = quota::Change { kind, namespace, asked, old: None, new: Some(&object) };
        let charge = quota::charge(state, change).await?;
        if dry_run {
            let (existing, _) = state.store.get(&key).await?;
            return if existing.is_some() { Err(Lost::Name) } else { Ok(Decoded::unstored(object)) };
        }
        capacity::check(state, by, &key, Growth::NewObject)?;
        let mut ops = vec![Op::Put { key: key.clone(), expect: Expect::Absent, value: value.clone() }];
        ops.extend(turn.into_iter().chain(&open).cloned());
        let announced = state.decoded.announce(kind, &value, object);
        match charge.commit(&*state.store, Transaction { ops, relaxed: keys::relaxed(kind) }).await {
            Ok(committed) => return Ok(announced.stored(&key, committed.revision)),
            Err(StoreError::Conflict { key: other, .. }) if &*other == admission::TURN => return Err(Lost::Turn),
            Err(StoreError::Conflict { key: other, .. }) if other != key => {
                object = announced.refused();
                if let (Some(open), Some(namespace)) = (open.as_mut().filter(|open| *open.key() == other), namespace) {
                    *open = namespaces::accepts_new(state, kind, meta::name(&object), namespace).await?;
                }
            }
            Err(StoreError::Conflict { .. }) => return Err(Lost::Name),
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::object_modified(kind, meta::name(&object)).into())
}
