//! The read-modify-write loop behind PUT and PATCH (spec/api.md 6.2, 6.6, 6.11).
//!
//! Each write is conditional on the revision it read. A write that changes nothing is skipped.

use std::sync::Arc;

use piecework_api::{
    defaults,
    kinds::Kind,
    meta,
    status::{FieldError, Status},
    strategy::{self, warnings},
    validation,
};
use piecework_batch_api::{team, validation::EXTRA_RULES};
use piecework_json::Value;
use piecework_serving::{
    managed_fields::{self, ApplyResult, Author},
    webhook::{AdmissionRequest, Operation},
};
use piecework_store::{Error as StoreError, Expect, Op, Revision, Transaction};

use super::{Registry, bootstrap::policy, create};
use crate::{
    admission::{
        self, AdmissionReview, definition_names, finalizers, quota,
        webhooks::{self, MAX_REVIEWED_RETRIES, WebhookChain},
    },
    authz::nodes,
    batch::admission::{interventions, submitter},
    error::ApiResult,
    identity::Identity,
    request::{
        RequestInfo,
        subresource::{ObjectPart, with_scale},
    },
    storage::{
        cache::{DecodedObject, PendingObject},
        capacity::{self, Growth},
        conversion, deletion, keys,
        list_item::ListItem,
        object_json::PreviousVersion,
    },
    strategy::KindStrategy,
};

/// Maximum retries of a write after a conflict. As upstream, an unconditional write should
/// eventually succeed; one writer wins each round, so this limit is not reached in practice.
pub const MAX_WRITE_RETRIES: usize = 10_000;

/// The target and caller of an update.
pub(crate) struct WriteRequest<'a> {
    pub(crate) kind: &'a Kind,
    pub(crate) namespace: Option<&'a str>,
    pub(crate) name: &'a str,
    pub(crate) part: ObjectPart,
    pub(crate) dry_run: bool,
    pub(crate) caller: &'a Identity,
    /// `None` for the server's own writes, which skip webhooks.
    pub(crate) origin: Option<&'a RequestInfo>,
}

impl WriteRequest<'_> {
    /// Returns the managed-fields author of this write.
    pub(crate) fn author<'a>(&self, manager: &'a str, time: &'a str) -> Author<'a> {
        Author { manager, subresource: self.subresource(), time }
    }

    fn apply_defaults(&self, new: &mut Value, old: &Value) {
        // A Scale must not add the defaults of its version to an object that is stored in another.
        if self.part != ObjectPart::Scale || self.kind.custom().is_none() {
            defaults::apply_on_update(self.kind, new, old);
        }
    }

    fn subresource(&self) -> &'static str {
        match self.part {
            ObjectPart::Main => "",
            ObjectPart::Status => "status",
            ObjectPart::Approval => "approval",
            ObjectPart::Finalize => "finalize",
            ObjectPart::EphemeralContainers => "ephemeralcontainers",
            ObjectPart::Scale => "scale",
        }
    }
}

/// The desired state of an object.
#[derive(Default)]
pub(crate) struct DesiredState {
    pub(crate) object: Value,
    /// The body of a PATCH, which also shows the fields that it sets to their current values.
    pub(crate) patch: Value,
    pub(crate) warnings: Vec<String>,
    /// The field ownership that results from a server-side apply.
    pub(crate) applied: Option<ApplyResult>,
}

/// Updates an object on behalf of the server, without taking ownership of fields.
pub(crate) async fn apply(
    registry: &Registry,
    write: &WriteRequest<'_>,
    mut mutate: impl FnMut(&Value) -> ApiResult<(Value, Vec<String>)>,
) -> ApiResult<(Arc<DecodedObject>, Vec<String>)> {
    self::write(registry, write, None, |old| {
        mutate(old).map(|(object, warnings)| DesiredState {
            object,
            warnings,
            ..Default::default()
        })
    })
    .await
}

/// Reads the object, calls `mutate` for its desired state and stores the result, retrying on
/// conflicts.
pub(crate) async fn write(
    registry: &Registry,
    write: &WriteRequest<'_>,
    manager: Option<&str>,
    mut mutate: impl FnMut(&Value) -> ApiResult<DesiredState>,
) -> ApiResult<(Arc<DecodedObject>, Vec<String>)> {
    let key = keys::build_key(write.kind, write.namespace, write.name);
    let mut entry = registry.storage.store.get(&key).await?.0;
    let request = AdmissionRequest {
        operation: Operation::Update,
        kind: write.kind,
        subresource: write.subresource(),
        namespace: write.namespace.unwrap_or_default(),
        name: write.name,
        dry_run: write.dry_run,
    };
    let origin = write.origin.filter(|_| entry.is_some());
    let chain = webhooks::select(&registry.admission, origin, request).await?;
    let max_retries = if chain.is_some() { MAX_REVIEWED_RETRIES } else { MAX_WRITE_RETRIES };
    // The object, before allocation, that the validating webhooks have accepted.
    let mut reviewed = None;
    for _ in 0..=max_retries {
        let Some(current) = entry else {
            return Err(Status::not_found(write.kind, write.name).into());
        };
        let decoded = conversion::read(&registry.storage, write.kind, &current).await?;
        let old = &decoded.object;
        nodes::check_pod_ownership(write.caller, write.kind, old)?;
        let mut desired = mutate(old)?;
        if conversion::uses_webhook(write.kind) {
            Box::pin(prune_across_versions(registry, write.kind, &mut desired)).await?;
        }
        let mut unmutated = None;
        if let Some(chain) = chain.as_ref().filter(|chain| chain.mutates()) {
            unmutated =
                Box::pin(run_mutating_webhooks(chain, write, old, &mut desired.object)).await?;
        }
        submitter::preserve(write.kind, &mut desired.object, old);
        let duplicate_owners = meta::dedup_owner_references(&mut desired.object);
        let sent_managed_fields = desired
            .object
            .get_mut("metadata")
            .and_then(Value::as_object_mut)
            .and_then(|map| map.remove("managedFields"));
        let mut warnings = desired.warnings;
        warnings.extend(warnings::format_duplicate_owners(&duplicate_owners));
        let (mut new, update_warnings) = admit(registry, write, old, desired.object)?;
        warnings.extend(update_warnings);
        let review = AdmissionReview {
            admission: &registry.admission,
            requester: write.caller,
            kind: write.kind,
            namespace: write.namespace,
            display_name: write.name,
            old: Some(old),
            dry_run: write.dry_run,
            namespace_cache: Default::default(),
            upload: Default::default(),
        };
        Box::pin(finalizers::check(&review, unmutated.as_ref().unwrap_or(&new))).await?;
        Box::pin(interventions::record(&review, &mut new, &desired.patch)).await?;
        let time = registry.storage.format_now();
        let force = desired.applied.as_ref().is_none_or(|applied| applied.force);
        match (desired.applied, manager) {
            (Some(applied), Some(manager)) => {
                applied.write_managed_fields(&mut new, Some(old), &write.author(manager, &time))
            }
            (None, Some(manager)) => {
                // The writer does not own what webhooks have changed.
                let written = unmutated.as_mut().unwrap_or(&mut new);
                let author = write.author(manager, &time);
                managed_fields::record_update(
                    write.kind,
                    written,
                    old,
                    sent_managed_fields.as_ref(),
                    &author,
                );
                if let Some(unmutated) = &unmutated {
                    managed_fields::carry_over(&mut new, old);
                    if !keys::eq_ignoring_version(old, &new) {
                        managed_fields::carry_over(&mut new, unmutated);
                    }
                }
            }
            (_, None) => managed_fields::carry_over(&mut new, old),
        }
        if conversion::uses_webhook(write.kind) {
            Box::pin(disown_in_other_versions(registry, write.kind, old, &mut new, force)).await?;
        }
        // An unchanged custom object may still be stored in an old version or without new defaults.
        let is_custom = write.kind.custom().is_some();
        if !is_custom && keys::eq_ignoring_version(old, &new) {
            if let Some(chain) = &chain {
                Box::pin(run_validating_webhooks(chain, write, old, &new)).await?;
            }
            return Ok((decoded, warnings));
        }
        let unreviewed = (chain.is_some() && reviewed.as_ref() != Some(&new)).then(|| new.clone());
        let mut allocation =
            admission::lock_allocations(&registry.admission, write.kind, &new, Some(old)).await?;
        admission::allocate(&review, &mut new).await?;
        warnings.extend(admission::check(&review, &new).await?);
        admission::certificates::check_subresource(&review, write.part, &new).await?;
        if let Some(chain) = chain.as_ref().filter(|_| unreviewed.is_some()) {
            let was_locked = allocation.take().is_some();
            Box::pin(run_validating_webhooks(chain, write, old, &new)).await?;
            reviewed = unreviewed;
            if was_locked {
                allocation = Box::pin(admission::confirm_allocations(&review, &mut new)).await?;
                if allocation.is_none() {
                    entry = registry.storage.store.get(&key).await?.0;
                    continue;
                }
            }
        }
        if KindStrategy::for_kind(write.kind).is_definition {
            allocation = Box::pin(definition_names::allocate(&review, &mut new)).await?;
        }
        let expect = Expect::Revision(current.mod_revision);
        let is_removed = deletion::is_removable(write.kind, &new);
        let previous = ListItem::try_raw(&registry.storage, write.kind, &current)
            .map(|_| PreviousVersion { object: old, text: &current.value });
        let value = if is_removed {
            None
        } else {
            let value =
                conversion::encode(&registry.storage, write.kind, &mut new, previous).await?;
            if is_custom && value == current.value {
                return Ok((Arc::clone(&decoded), warnings));
            }
            Some(keys::check_size(value, current.value.len())?)
        };
        if let bytes @ 1.. = value
            .as_ref()
            .filter(|_| !write.dry_run)
            .map_or(0, |value| value.len().saturating_sub(current.value.len()))
        {
            let growth = Growth::LargerObject(bytes);
            capacity::check(&registry.storage, write.caller, &key, growth)?;
            capacity::check_member_share(&registry.storage, write.caller, write.namespace, growth)
                .await?;
        }
        let op = match &value {
            None => Op::Delete { key: key.as_str().into(), expect },
            Some(value) => Op::Put { key: key.as_str().into(), expect, value: value.clone() },
        };
        let history = registry.history.get().filter(|_| !write.dry_run);
        if let Some(history) = history.filter(|_| is_removed) {
            history.prepare_removal(write.kind, &current).await;
        }
        let after = (!is_removed).then_some(&new);
        let change = quota::ObjectChange {
            kind: write.kind,
            namespace: write.namespace,
            requested_name: write.name,
            old: Some(old),
            new: after,
        };
        let charge = quota::charge(&registry.admission, change).await?;
        if write.dry_run {
            keys::set_revision(&mut new, current.mod_revision);
            return Ok((DecodedObject::unstored(new), warnings));
        }
        let mut ops: Vec<Op> = std::iter::once(op)
            .chain(allocation.iter().map(|allocation| allocation.op.clone()))
            .chain(history.and_then(|history| history.prepare_charge(write.kind, old, after)))
            .collect();
        if allocation.is_some() {
            ops.extend(definition_names::hand_over(&review, after).await?);
        }
        let pending = match &value {
            Some(value) => {
                PendingWrite::Put(registry.storage.cache.begin_write(write.kind, value, new))
            }
            None => {
                // As upstream, report the last stored version.
                keys::set_revision(&mut new, current.mod_revision);
                PendingWrite::Removed(new)
            }
        };
        match charge
            .commit(
                &*registry.storage.store,
                Transaction { ops, relaxed: keys::is_relaxed(write.kind) },
            )
            .await
        {
            Ok(committed) => {
                let stored = pending.finish(&key, committed.revision);
                if is_removed {
                    registry.admission.observe_removal(write.kind, old).await;
                }
                match history {
                    Some(history) if is_removed => {
                        history.observe_removal(write.kind, &current, committed.revision).await
                    }
                    Some(history) => {
                        history.observe_write(write.kind, Some(old), &stored.object).await
                    }
                    None => {}
                }
                if KindStrategy::for_kind(write.kind).is_namespace
                    && team::read_annotation(old) != team::read_annotation(&stored.object)
                {
                    policy::update_copies(registry, write.name).await?;
                }
                return Ok((stored, warnings));
            }
            Err(StoreError::Conflict { key: other, actual }) if *other == *key => entry = actual,
            Err(StoreError::Conflict { .. }) => entry = registry.storage.store.get(&key).await?.0,
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::object_modified(write.kind, write.name).into())
}

/// Removes the fields that an apply omits, if that takes conversions.
async fn prune_across_versions(
    registry: &Registry,
    kind: &Kind,
    desired: &mut DesiredState,
) -> ApiResult<()> {
    let Some(applied) = &mut desired.applied else { return Ok(()) };
    let mut pruned: Option<Value> = None;
    for other in applied.list_pruning_versions(kind) {
        let pair = std::iter::once(applied.object.clone()).chain(pruned).collect();
        let pair = conversion::convert(&registry.storage, kind, pair, &other.version).await?;
        pruned = Some(applied.prune(&other, &pair[0], pair.get(1)));
    }
    if let Some(pruned) = pruned {
        applied.disown_pruned(kind, &pruned);
        desired.object = pruned;
    }
    Ok(())
}

/// Takes the changed fields from the managers that own them in other versions. Without `force`,
/// that is a conflict.
async fn disown_in_other_versions(
    registry: &Registry,
    kind: &Kind,
    old: &Value,
    new: &mut Value,
    force: bool,
) -> ApiResult<()> {
    // Metadata has the same paths in every version.
    let has_changed = kind.custom().is_some_and(|custom| custom.has_spec_changed(new, old));
    if !has_changed && new["status"] == old["status"] {
        return Ok(());
    }
    for other in managed_fields::find_other_versions(kind, new) {
        let pair = vec![old.clone(), new.clone()];
        match conversion::convert(&registry.storage, kind, pair, &other.version).await {
            Ok(pair) => managed_fields::disown_changes(&other, [&pair[0], &pair[1]], new, force)?,
            // Bookkeeping must not block a write that cannot conflict.
            Err(_) if force => break,
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

/// Lets the webhooks change `new`. If they do, returns it as it was before.
async fn run_mutating_webhooks(
    chain: &WebhookChain<'_>,
    write: &WriteRequest<'_>,
    old: &Value,
    new: &mut Value,
) -> ApiResult<Option<Value>> {
    check_identity(write, old, new)?;
    if let Some(namespace) = write.namespace {
        new["metadata"]["namespace"] = Value::from(namespace);
    }
    write.apply_defaults(new, old);
    let sent = write.part.to_body(write.kind, new);
    let mut body = sent.clone();
    chain.mutate(&mut body, &write.part.to_body(write.kind, old), None).await?;
    if body == sent {
        return Ok(None);
    }
    for field in ["name", "uid"] {
        if let Some(value) = body["metadata"].get(field)
            && *value != old["metadata"][field]
        {
            let path = format!("metadata.{field}");
            let error = FieldError::invalid(path, value.clone(), "field is immutable");
            return Err(Status::invalid(write.kind, meta::name(&body), vec![error]).into());
        }
    }
    if write.part == ObjectPart::Scale {
        body = with_scale(write.kind, new, &body);
    }
    Ok(Some(std::mem::replace(new, body)))
}

async fn run_validating_webhooks(
    chain: &WebhookChain<'_>,
    write: &WriteRequest<'_>,
    old: &Value,
    new: &Value,
) -> ApiResult<()> {
    chain.validate(&write.part.to_body(write.kind, new), &write.part.to_body(write.kind, old)).await
}

/// The effect of a pending commit on the object.
enum PendingWrite<'a> {
    Put(PendingObject<'a>),
    Removed(Value),
}

impl PendingWrite<'_> {
    fn finish(self, key: &str, revision: Revision) -> Arc<DecodedObject> {
        match self {
            PendingWrite::Put(pending) => pending.confirm(key, revision),
            PendingWrite::Removed(object) => DecodedObject::unstored(object),
        }
    }
}

/// Defaults the new object and validates it against the stored one.
fn admit(
    registry: &Registry,
    write: &WriteRequest<'_>,
    old: &Value,
    mut new: Value,
) -> ApiResult<(Value, Vec<String>)> {
    let kind = write.kind;
    check_identity(write, old, &new)?;
    if let Some(metadata) =
        new.get_mut("metadata").and_then(Value::as_object_mut).filter(|_| !kind.is_namespaced())
    {
        metadata.remove("namespace");
    }
    let (warnings, errors) = match write.part {
        ObjectPart::Main | ObjectPart::Scale => {
            write.apply_defaults(&mut new, old);
            let mut warnings = strategy::prepare_update(kind, &mut new, old);
            strategy::record_change_time(kind, &mut new, old, registry.storage.now());
            let errors = validation::validate_update_with_warnings(
                kind,
                &new,
                old,
                EXTRA_RULES,
                &mut warnings,
            );
            (warnings, errors)
        }
        ObjectPart::Status => {
            // First, because the old spec can lack the defaults of the requested version.
            write.apply_defaults(&mut new, old);
            strategy::prepare_status_update(kind, &mut new, old);
            strategy::record_status_time(kind, &mut new, old, registry.storage.now());
            strategy::record_change_time(kind, &mut new, old, registry.storage.now());
            let mut warnings = Vec::new();
            let errors = validation::validate_status_update_with_warnings(
                kind,
                &new,
                old,
                EXTRA_RULES,
                &mut warnings,
            );
            (warnings, errors)
        }
        ObjectPart::Approval => {
            strategy::prepare_approval_update(kind, &mut new, old, registry.storage.now());
            write.apply_defaults(&mut new, old);
            (Vec::new(), validation::validate_approval_update(kind, &new, old))
        }
        ObjectPart::EphemeralContainers => {
            let warnings = strategy::prepare_ephemeral_update(kind, &mut new, old);
            (warnings, validation::validate_ephemeral_update(kind, &new, old))
        }
        ObjectPart::Finalize => {
            strategy::prepare_finalize(kind, &mut new, old);
            write.apply_defaults(&mut new, old);
            (Vec::new(), validation::validate_finalize_update(kind, &new, old))
        }
    };
    if errors.is_empty() {
        Ok((new, warnings))
    } else {
        // As upstream, ratcheted violations are reported also if the write fails.
        if let Some(origin) = write.origin.filter(|_| kind.custom().is_some()) {
            warnings.iter().for_each(|warning| origin.notes.lock().warn(warning));
        }
        Err(Status::invalid(kind, write.name, errors).into())
    }
}

/// Fails with 400 if the object's name or namespace differs from the URL's.
pub(crate) fn check_names(write: &WriteRequest<'_>, object: &Value) -> ApiResult<()> {
    create::check_namespace(write.kind, write.namespace, object)?;
    let body_name = meta::name(object);
    let name = write.name;
    if body_name.is_empty() {
        let message = format!(
            "the name of the object ({name} based on URL) was undeterminable: name must be provided"
        );
        return Err(Status::bad_request(message).into());
    }
    create::check_name(body_name, name)
}

fn check_identity(write: &WriteRequest<'_>, old: &Value, new: &Value) -> ApiResult<()> {
    let kind = write.kind;
    let name = write.name;
    check_names(write, new)?;
    check_uid(kind, name, meta::uid(new), meta::uid(old))?;
    // Version 0 means unset.
    let version = Some(meta::resource_version(new))
        .filter(|version| version.parse() != Ok(0_u64))
        .unwrap_or_default();
    match version {
        "" if kind.unconditional_update || write.part == ObjectPart::Finalize => Ok(()),
        "" => Err(Status::version_required(kind, name).into()),
        version if version == meta::resource_version(old) => Ok(()),
        _ => Err(Status::object_modified(kind, name).into()),
    }
}

/// Fails with 409 if `expected` is set and differs from the object's UID.
pub(crate) fn check_uid(kind: &Kind, name: &str, expected: &str, actual: &str) -> ApiResult<()> {
    if expected.is_empty() || expected == actual {
        return Ok(());
    }
    let message = format!(
        "Precondition failed: UID in precondition: {expected}, UID in object meta: {actual}"
    );
    Err(Status::conflict(kind, name, &message).into())
}
