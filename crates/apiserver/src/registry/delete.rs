//! DELETE of an object and of a collection (spec/api.md 4.5, 6.6).
//!
//! In: options. Out: the object, or a Status with the uid of what is gone. Never: a decision of its own; `deletion::plan` decides.

use std::sync::Arc;

use axum::body::Body;
use futures::future::join_all;
use http::{Response, StatusCode};
use jiff::Timestamp;
use piecework_api::{admission::priority, kinds::Kind, meta, status::Status};
use piecework_json::Value;
use piecework_store::{Entry, Error as StoreError, Expect, Op, Transaction};

use crate::{
    access::nodes,
    admission::quota,
    authentication::Identity,
    delete_options::{self, DeleteOptions},
    deletion::{self, Plan},
    failure::{Failure, Outcome},
    keys, list,
    list_options::{self, Purpose},
    list_writer::ListWriter,
    namespaces,
    negotiation::{self, Encoding, Representation, Shape},
    path::ResourcePath,
    render,
    respond::{self, Answer, Content},
    state::{Exchange, State},
    undecoded,
    update::MAX_WRITE_RETRIES,
};

/// Objects of a collection that are deleted at the same time, and so share a sync.
pub const DELETIONS_AT_ONCE: usize = 32;

/// What became of the object.
pub(crate) struct Deleted {
    object: Value,
    /// Where `object` is only an outline: what was stored, with the revision of its removal.
    undecoded: Option<Entry>,
    /// None: it is still there.
    removed_at: Option<Timestamp>,
    warnings: Vec<String>,
}

impl Deleted {
    fn new(object: Value, removed_at: Option<Timestamp>, warnings: Vec<String>) -> Self {
        Deleted { object, undecoded: None, removed_at, warnings }
    }

    fn shown(&self, exchange: &Exchange, kind: &Kind, representation: Representation) -> Outcome<Content> {
        let is_json = || negotiation::encoding_of(&exchange.headers, representation.kind().unwrap_or(kind.kind)) == Encoding::Json;
        let written = self
            .undecoded
            .as_ref()
            .filter(|_| is_json())
            .and_then(|entry| undecoded::last_state(kind, entry, entry.mod_revision, self.removed_at?));
        if let Some(content) = written.and_then(|object| render::written(object, representation)) {
            return Ok(content);
        }
        let mut object = self.undecoded.as_ref().map_or_else(|| Ok(self.object.clone()), |entry| keys::decode(kind, entry))?;
        if let Some(removed_at) = self.removed_at {
            deletion::mark_removed(kind, &mut object, removed_at);
        }
        Ok(render::one(&exchange.state, kind, object, representation, &exchange.query)?.into())
    }
}

pub(crate) async fn delete(exchange: &Exchange, path: &ResourcePath, name: &str, content: Body) -> Outcome<Answer> {
    let kind = path.kind;
    let representation = negotiation::representation(&exchange.headers, Shape::One)?;
    let bytes = exchange.read(content).await?;
    let options = delete_options::read(&exchange.headers, &exchange.query, &bytes)?;
    let deleted = remove(&exchange.state, &exchange.caller, kind, path.namespace.as_deref(), name, &options).await?;
    let answer = if deleted.removed_at.is_some() && !kind.delete_returns_object {
        let status = Status::success(kind, name, meta::uid(&deleted.object));
        Answer::ok(piecework_json::to_value(status).map_err(|error| Status::internal(error.to_string()))?)
    } else {
        Answer::ok(deleted.shown(exchange, kind, representation)?)
    };
    let pending = deleted.removed_at.is_none() && options.orphan_dependents == Some(false);
    let code = if pending { StatusCode::ACCEPTED } else { StatusCode::OK };
    Ok(Answer { code, ..answer }.warned(deleted.warnings))
}

/// Deletes everything that the selectors match; answers with what was there, as it was before.
pub(crate) async fn delete_collection(exchange: &Exchange, path: &ResourcePath, content: Body) -> Outcome<Response<Body>> {
    let kind = path.kind;
    if kind.namespaced() && path.namespace.is_none() {
        return Err(Status::method_not_allowed("deletecollection", kind).into());
    }
    let mut writer = ListWriter::new(exchange, kind)?;
    let bytes = exchange.read(content).await?;
    let options = delete_options::read(&exchange.headers, &exchange.query, &bytes)?;
    let list_options = list_options::read(&exchange.query, kind, Purpose::List)?;
    let (namespace, mut names) = (path.namespace.as_deref(), Vec::new());
    let listed = list::visit(&exchange.state, kind, namespace, &list_options, &mut |found| {
        names.push(keys::name(&found.entry.key).to_owned());
        writer.add(found)
    })
    .await?;
    let mut warnings = Vec::new();
    for names in names.chunks(DELETIONS_AT_ONCE) {
        let removals = names.iter().map(|name| remove(&exchange.state, &exchange.caller, kind, namespace, name, &options));
        for removal in join_all(removals).await {
            match removal {
                Ok(done) => warnings.extend(done.warnings.into_iter().filter(|warning| !warnings.contains(warning)).collect::<Vec<_>>()),
                Err(Failure::Status(status)) if status.code == 404 => {}
                Err(failure) => return Err(failure),
            }
        }
    }
    let mut response = writer.finish(&listed)?;
    respond::warn(response.headers_mut(), &warnings);
    Ok(response)
}

/// Removes or marks one object, trying again when it changes in between.
pub(crate) async fn remove(
    state: &Arc<State>,
    by: &Identity,
    kind: &'static Kind,
    namespace: Option<&str>,
    name: &str,
    options: &DeleteOptions,
) -> Outcome<Deleted> {
    namespaces::may_be_deleted(kind, name)?;
    if kind.kind == "PriorityClass" && priority::SYSTEM_CLASSES.iter().any(|(class, _, _)| *class == name) {
        return Err(Status::forbidden(kind, name, "this is a system priority class and cannot be deleted").into());
    }
    let key = keys::object(kind, namespace, name);
    let mut entry = state.store.get(&key).await?.0;
    if let Some(current) = entry.as_ref().filter(|entry| !options.dry_run && undecoded::is_undecoded(state, kind, entry))
        && !quota::any(state, namespace).await?
        && let Some(deleted) = remove_undecoded(state, by, kind, current, options).await?
    {
        return Ok(deleted);
    }
    for _ in 0..=MAX_WRITE_RETRIES {
        let Some(current) = entry else { return Err(Status::not_found(kind, name).into()) };
        let object = state.decoded.get(kind, &current)?.object.clone();
        nodes::check_own(by, kind, &object)?;
        check_preconditions(kind, name, options, &object)?;
        let (plan, warnings) = deletion::plan(kind, &object, options, state.now());
        let (mut after, removed) = match plan {
            Plan::Keep => return Ok(Deleted::new(object, None, warnings)),
            Plan::Remove => (object, true),
            Plan::Store(marked) => (marked, false),
        };
        if options.dry_run {
            return Ok(Deleted::new(after, removed.then(|| state.now()), warnings));
        }
        let expect = Expect::Revision(current.mod_revision);
        let op = if removed {
            Op::Delete { key: key.as_str().into(), expect }
        } else {
            Op::Put { key: key.as_str().into(), expect, value: keys::encode(&after) }
        };
        let change = quota::Change { kind, namespace, asked: name, old: Some(&after).filter(|_| removed), new: None };
        let charge = quota::charge(state, change).await?;
        match charge.commit(&*state.store, Transaction { ops: vec![op], relaxed: keys::relaxed(kind) }).await {
            Ok(committed) => {
                keys::set_revision(&mut after, committed.revision);
                return Ok(Deleted::new(after, removed.then(|| state.removed_at(committed.revision)), warnings));
            }
            Err(StoreError::Conflict { key: other, actual }) if *other == *key => entry = actual,
            Err(StoreError::Conflict { .. }) => entry = state.store.get(&key).await?.0,
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::object_modified(kind, name).into())
}

/// None: there is more to do than to take it out of the store, or it has changed.
async fn remove_undecoded(state: &State, by: &Identity, kind: &Kind, entry: &Entry, options: &DeleteOptions) -> Outcome<Option<Deleted>> {
    let Some(object) = undecoded::outline(entry) else { return Ok(None) };
    nodes::check_own(by, kind, &object)?;
    check_preconditions(kind, keys::name(&entry.key), options, &object)?;
    let (Plan::Remove, warnings) = deletion::plan(kind, &object, options, state.now()) else { return Ok(None) };
    let op = Op::Delete { key: entry.key.clone(), expect: Expect::Revision(entry.mod_revision) };
    match state.store.commit(Transaction { ops: vec![op], relaxed: keys::relaxed(kind) }).await {
        Ok(committed) => {
            let undecoded = Some(Entry { mod_revision: committed.revision, ..entry.clone() });
            Ok(Some(Deleted { object, undecoded, removed_at: Some(state.removed_at(committed.revision)), warnings }))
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
