//! Removes an object or marks it for deletion, as `deletion::plan` decides (spec/api.md 6.6).

use jiff::Timestamp;
use piecework_api::{kinds::Kind, meta, status::Status};
use piecework_json::Value;
use piecework_serving::webhook::{AdmissionRequest, Operation};
use piecework_store::{Error as StoreError, Expect, Op, Transaction};

use super::{Registry, update::MAX_WRITE_RETRIES};
use crate::{
    admission::{
        quota,
        webhooks::{self, MAX_REVIEWED_RETRIES},
    },
    authz::nodes,
    error::ApiResult,
    identity::{Identity, is_control_plane},
    request::RequestInfo,
    storage::{
        conversion,
        deletion::{self, DeleteOptions, DeletionPlan},
        keys,
    },
    strategy::KindStrategy,
};

/// The result of a delete request.
pub(crate) struct DeleteResult {
    pub(crate) object: Value,
    /// `None` if the object still exists.
    pub(crate) removed_at: Option<Timestamp>,
    pub(crate) warnings: Vec<String>,
}

impl DeleteResult {
    fn new(object: Value, removed_at: Option<Timestamp>, warnings: Vec<String>) -> Self {
        DeleteResult { object, removed_at, warnings }
    }
}

/// Removes an object or marks it for deletion, retrying on conflicts. Webhooks are called only
/// with an `origin`, which an eviction omits.
pub(crate) async fn remove(
    registry: &Registry,
    caller: &Identity,
    kind: &Kind,
    namespace: Option<&str>,
    name: &str,
    options: &DeleteOptions,
    origin: Option<&RequestInfo>,
) -> ApiResult<DeleteResult> {
    if let Some(reason) = (KindStrategy::for_kind(kind).deny_deletion)(name) {
        return Err(Status::forbidden(kind, name, reason).into());
    }
    let key = keys::build_key(kind, namespace, name);
    let mut entry = registry.storage.store.get(&key).await?.0;
    // An operator's webhook is often gone before its definitions are.
    let is_cleanup = kind.custom_definition().is_some_and(|definition| definition.terminating)
        && is_control_plane(caller);
    let origin = origin.filter(|_| entry.is_some() && !is_cleanup);
    let request = AdmissionRequest {
        operation: Operation::Delete,
        kind,
        subresource: "",
        namespace: namespace.unwrap_or_default(),
        name,
        dry_run: options.dry_run,
    };
    let mut chain = webhooks::select(&registry.admission, origin, request).await?;
    for field in ["gracePeriodSeconds", "orphanDependents", "preconditions", "propagationPolicy"] {
        if let (Some(chain), Some(value)) = (&mut chain, options.sent.get(field)) {
            chain.options[field] = value.clone();
        }
    }
    let max_retries = if chain.is_some() { MAX_REVIEWED_RETRIES } else { MAX_WRITE_RETRIES };
    for _ in 0..=max_retries {
        let Some(current) = entry else { return Err(Status::not_found(kind, name).into()) };
        let object = conversion::read(&registry.storage, kind, &current).await?.object.clone();
        nodes::check_pod_ownership(caller, kind, &object)?;
        check_preconditions(kind, name, options, &object)?;
        if let Some(chain) = &chain {
            Box::pin(chain.admit(&mut Value::Null, &object)).await?;
        }
        let (plan, warnings) = deletion::plan(kind, &object, options, registry.storage.now());
        let (mut after, removed) = match plan {
            DeletionPlan::Keep => return Ok(DeleteResult::new(object, None, warnings)),
            DeletionPlan::Remove => (object.clone(), true),
            DeletionPlan::Store(marked) => (marked, false),
        };
        if options.dry_run {
            return Ok(DeleteResult::new(after, removed.then(|| registry.storage.now()), warnings));
        }
        let history = registry.history.get().filter(|_| removed);
        if let Some(history) = history {
            history.prepare_removal(kind, &current).await;
        }
        let expect = Expect::Revision(current.mod_revision);
        let op = if removed {
            Op::Delete { key: key.as_str().into(), expect }
        } else {
            let value = conversion::encode(&registry.storage, kind, &mut after, None).await?;
            Op::Put { key: key.as_str().into(), expect, value }
        };
        let change = quota::ObjectChange {
            kind,
            namespace,
            requested_name: name,
            old: removed.then_some(&after),
            new: None,
        };
        let charge = quota::charge(&registry.admission, change).await?;
        let mut ops = vec![op];
        ops.extend(history.and_then(|history| history.prepare_charge(kind, &object, None)));
        match charge
            .commit(&*registry.storage.store, Transaction { ops, relaxed: keys::is_relaxed(kind) })
            .await
        {
            Ok(committed) => {
                keys::set_revision(&mut after, committed.revision);
                if removed {
                    registry.admission.observe_removal(kind, &object).await;
                }
                match registry.history.get() {
                    Some(history) if removed => {
                        history.observe_removal(kind, &current, committed.revision).await
                    }
                    Some(history) => history.observe_write(kind, Some(&object), &after).await,
                    None => {}
                }
                return Ok(DeleteResult::new(
                    after,
                    removed.then(|| registry.storage.removed_at(committed.revision)),
                    warnings,
                ));
            }
            Err(StoreError::Conflict { key: other, actual }) if *other == *key => entry = actual,
            Err(StoreError::Conflict { .. }) => entry = registry.storage.store.get(&key).await?.0,
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::object_modified(kind, name).into())
}

/// Fails with 409 if the UID or resource version precondition does not match.
pub(crate) fn check_preconditions(
    kind: &Kind,
    name: &str,
    options: &DeleteOptions,
    object: &Value,
) -> ApiResult<()> {
    let checks = [
        (
            "UID",
            &options.uid,
            meta::uid(object),
            "The object might have been deleted and then recreated",
        ),
        (
            "ResourceVersion",
            &options.resource_version,
            meta::resource_version(object),
            "The object might have been modified",
        ),
    ];
    for (field, expected, actual, hint) in checks {
        let Some(expected) = expected.as_deref().filter(|expected| *expected != actual) else {
            continue;
        };
        let message = format!(
            "the {field} in the precondition ({expected}) does not match the {field} in record \
             ({actual}). {hint}"
        );
        return Err(Status::precondition_failed(kind, name, &message).into());
    }
    Ok(())
}
