//! Creates objects: naming, defaults, admission and validation (spec/api.md 6.1).
//!
//! The object and its quota charges are stored in one transaction.

use std::sync::Arc;

use piecework_api::{
    defaults,
    kinds::Kind,
    meta, names,
    status::Status,
    strategy::{self, warnings},
    validation,
};
use piecework_batch_api::validation::EXTRA_RULES;
use piecework_json::Value;
use piecework_serving::{
    managed_fields::{self, ApplyResult, Author},
    webhook::{AdmissionRequest, Operation},
};
use piecework_store::{Error as StoreError, Expect, Op, Transaction};

use super::{Registry, bootstrap, update::MAX_WRITE_RETRIES};
use crate::{
    admission::{
        self, AdmissionReview, NamespaceDefaults, definition_names, namespace_lifecycle, quota,
        webhooks::{self, WebhookChain},
    },
    error::{ApiError, ApiResult},
    identity::Identity,
    request::RequestInfo,
    storage::{
        cache::DecodedObject,
        capacity::{self, Growth},
        conversion, keys, served_kinds,
    },
    strategy::KindStrategy,
};

/// Maximum attempts to generate an unused name (spec/api.md 6.1).
pub const MAX_NAME_GENERATION_ATTEMPTS: usize = 8;

/// The field manager of a new object.
#[derive(Clone, Copy)]
pub(crate) enum FieldOwner<'a> {
    /// The server created the object, so no fields are managed.
    Unmanaged,
    /// The manager owns every field in the request.
    Creator(&'a str),
    /// The manager owns the fields it applied.
    Applier(&'a ApplyResult, &'a str),
}

/// The parameters of a create.
pub(crate) struct CreateOptions<'a> {
    pub(crate) dry_run: bool,
    pub(crate) owner: FieldOwner<'a>,
    /// The name in the URL of a PUT or an apply.
    pub(crate) name: Option<&'a str>,
    /// `None` for the server's own writes, which skip webhooks.
    pub(crate) origin: Option<&'a RequestInfo>,
}

/// Creates an object on behalf of the server itself.
pub(crate) async fn insert(
    registry: &Registry,
    caller: &Identity,
    kind: &Kind,
    namespace: Option<&str>,
    object: Value,
    dry_run: bool,
) -> ApiResult<(Arc<DecodedObject>, Vec<String>)> {
    let options = CreateOptions { dry_run, owner: FieldOwner::Unmanaged, name: None, origin: None };
    insert_as(registry, caller, kind, namespace, object, options).await
}

/// Names, defaults, admits, validates and stores a decoded object. Returns the stored object and
/// any warnings.
pub(crate) async fn insert_as(
    registry: &Registry,
    caller: &Identity,
    kind: &Kind,
    namespace: Option<&str>,
    mut object: Value,
    options: CreateOptions<'_>,
) -> ApiResult<(Arc<DecodedObject>, Vec<String>)> {
    let CreateOptions { dry_run, mut owner, origin, .. } = options;
    if meta::resource_version(&object).parse().is_ok_and(|version: u64| version > 0) {
        return Err(Status::failure(
            500,
            "",
            "resourceVersion should not be set on objects to be created",
        )
        .into());
    }
    // Check size limits before defaulting and admission expand the object. Validation checks them
    // again afterwards.
    if let Some(excess) = validation::check_list_limits(kind, &object, None) {
        return Err(Status::invalid(kind, meta::name(&object), vec![excess]).into());
    }
    reset_metadata(registry, kind, namespace, &mut object)?;
    let owner_warnings =
        warnings::format_duplicate_owners(&meta::dedup_owner_references(&mut object));
    let namespace_guard = match namespace.filter(|_| kind.is_namespaced()) {
        Some(namespace) => Some(
            namespace_lifecycle::check_active(
                &registry.storage,
                kind,
                meta::name(&object),
                namespace,
            )
            .await?,
        ),
        None => None,
    };
    if namespace_guard.is_none() && origin.is_some() {
        // Nothing has been read yet, and another server may have just stored a webhook.
        registry.storage.store.revision().await?;
    }
    let request = AdmissionRequest {
        operation: Operation::Create,
        kind,
        subresource: "",
        namespace: namespace.unwrap_or_default(),
        name: "",
        dry_run,
    };
    let chain = webhooks::select(&registry.admission, origin, request).await?;
    let prefix =
        object["metadata"]["generateName"].as_str().filter(|_| meta::name(&object).is_empty());
    let display_name = prefix.unwrap_or(meta::name(&object)).to_owned();
    let review = AdmissionReview {
        admission: &registry.admission,
        requester: caller,
        kind,
        namespace,
        display_name: &display_name,
        old: None,
        dry_run,
        namespace_cache: Default::default(),
        upload: Default::default(),
    };
    Box::pin(admission::finalizers::check(&review, &object)).await?;
    if let Some(chain) = chain.as_ref().filter(|chain| chain.mutates()) {
        Box::pin(run_mutating_webhooks(registry, chain, &review, &mut object, &options)).await?;
        // It has been recorded.
        owner = FieldOwner::Unmanaged;
    }
    // Set once the validating webhooks have accepted the object under its current name.
    let mut is_reviewed = false;
    let base = object["metadata"]["generateName"].as_str().unwrap_or("").to_owned();
    let generate = meta::name(&object).is_empty() && !base.is_empty();
    let max_attempts = if generate { MAX_NAME_GENERATION_ATTEMPTS } else { 1 };
    let mut name = meta::name(&object).to_owned();
    let mut name_conflicts = 0;
    let mut allocation_conflicts = 0;
    let is_definition = KindStrategy::for_kind(kind).is_definition;
    while name_conflicts < max_attempts {
        let mut allocation =
            admission::lock_allocations(&registry.admission, kind, &object, None).await?;
        // Only generated names and allocations can need a retry, so skip the clone otherwise.
        let mut candidate = if generate || is_definition || allocation.is_some() {
            object.clone()
        } else {
            std::mem::take(&mut object)
        };
        if generate {
            if !is_reviewed {
                name = names::generate(&base, registry.identifiers.generate_suffix());
            }
            candidate["metadata"]["name"] = Value::from(name.clone());
        }
        let requested_name = if generate { &base } else { &name };
        let review = AdmissionReview {
            admission: &registry.admission,
            requester: caller,
            kind,
            namespace,
            display_name: requested_name,
            old: None,
            dry_run,
            namespace_cache: Default::default(),
            upload: Default::default(),
        };
        defaults::apply(kind, &mut candidate);
        // Record ownership before admission, so that fields added by admission have no owner and
        // any manager may apply them.
        record_ownership(registry, kind, &mut candidate, owner);
        admission::mutate_early(&review, &mut candidate).await?;
        let mut warnings = prepare(registry, kind, &mut candidate);
        warnings.extend(owner_warnings.clone());
        let defaults = admission::mutate(&review, &mut candidate).await?;
        if let Some(namespace) = namespace
            && defaults == NamespaceDefaults::Missing
            && !dry_run
        {
            // Boxed because it creates objects through this function.
            Box::pin(bootstrap::add_default_objects(registry, namespace)).await?;
        }
        validate(kind, &candidate)?;
        warnings.extend(admission::check(&review, &candidate).await?);
        if let Some(chain) = chain.as_ref().filter(|_| !is_reviewed) {
            let was_locked = allocation.take().is_some();
            Box::pin(chain.validate(&candidate, &Value::Null)).await?;
            is_reviewed = true;
            if was_locked {
                allocation =
                    Box::pin(admission::confirm_allocations(&review, &mut candidate)).await?;
                if allocation.is_none() {
                    continue;
                }
            }
        }
        if is_definition {
            allocation = Box::pin(definition_names::allocate(&review, &mut candidate)).await?;
        }
        match store(
            registry,
            &review,
            candidate,
            allocation.as_ref().map(|allocation| &allocation.op),
            namespace_guard.clone(),
        )
        .await
        {
            Ok(stored) => {
                if let Some(history) = registry.history.get().filter(|_| !dry_run) {
                    history.observe_write(kind, None, &stored.object).await;
                }
                return Ok((stored, warnings));
            }
            Err(InsertError::Failed(failure)) => return Err(failure),
            Err(InsertError::NameConflict) => {
                name_conflicts += 1;
                is_reviewed = false;
            }
            Err(InsertError::AllocationConflict) if allocation_conflicts < MAX_WRITE_RETRIES => {
                allocation_conflicts += 1
            }
            Err(InsertError::AllocationConflict) => {
                return Err(Status::object_modified(kind, &name).into());
            }
        }
    }
    let status = if generate {
        Status::generated_name_conflict(kind, &name)
    } else {
        Status::already_exists(kind, &name)
    };
    Err(name_conflict_error(registry, kind, namespace, &name, status).await)
}

/// Records ownership, then lets the webhooks change an object that has no generated fields yet.
async fn run_mutating_webhooks(
    registry: &Registry,
    chain: &WebhookChain<'_>,
    review: &AdmissionReview<'_>,
    object: &mut Value,
    options: &CreateOptions<'_>,
) -> ApiResult<()> {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("uid");
    }
    defaults::apply(review.kind, object);
    record_ownership(registry, review.kind, object, options.owner);
    let sent = object.clone();
    chain.mutate(object, &Value::Null, Some(review)).await?;
    reset_metadata(registry, review.kind, review.namespace, object)?;
    managed_fields::carry_over(object, &sent);
    meta::dedup_owner_references(object);
    options.name.map_or(Ok(()), |name| check_name(meta::name(object), name))
}

/// Returns the 409 error for a name in use, noting if the existing object is being deleted.
async fn name_conflict_error(
    registry: &Registry,
    kind: &Kind,
    namespace: Option<&str>,
    name: &str,
    mut status: Status,
) -> ApiError {
    let existing = registry
        .storage
        .store
        .get(&keys::build_key(kind, namespace, name))
        .await
        .ok()
        .and_then(|(entry, _)| entry);
    if existing
        .and_then(|entry| registry.storage.cache.get(kind, &entry).ok())
        .is_some_and(|existing| meta::is_deleting(&existing.object))
    {
        status.message = format!("object is being deleted: {}", status.message);
    }
    status.into()
}

/// Clears server-owned metadata and sets the UID and namespace.
fn reset_metadata(
    registry: &Registry,
    kind: &Kind,
    namespace: Option<&str>,
    object: &mut Value,
) -> ApiResult<()> {
    check_namespace(kind, namespace, object)?;
    let Some(fields) = object.as_object_mut() else {
        return Err(Status::bad_request("the body is not an object").into());
    };
    let metadata = fields.get_or_insert_with("metadata", || Value::Object(Default::default()));
    let Some(metadata) = metadata.as_object_mut() else {
        return Err(Status::bad_request("metadata is not an object").into());
    };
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
    metadata.insert("uid", Value::from(registry.identifiers.generate_uid()));
    match namespace.filter(|_| kind.is_namespaced()) {
        Some(namespace) => metadata.insert("namespace", Value::from(namespace)),
        None => metadata.remove("namespace"),
    };
    Ok(())
}

/// Fails with 400 if the body's name differs from the URL's.
pub(crate) fn check_name(in_body: &str, in_url: &str) -> ApiResult<()> {
    if in_body == in_url {
        return Ok(());
    }
    Err(Status::bad_request(format!(
        "the name of the object ({in_body}) does not match the name on the URL ({in_url})"
    ))
    .into())
}

/// Fails with 400 if the body's namespace differs from the URL's. It is ignored for cluster-scoped
/// kinds, because many Helm charts set it anyway.
pub(crate) fn check_namespace(
    kind: &Kind,
    namespace: Option<&str>,
    object: &Value,
) -> ApiResult<()> {
    let in_body = meta::namespace(object);
    let matches = in_body.is_empty() || !kind.is_namespaced() || Some(in_body) == namespace;
    if matches {
        return Ok(());
    }
    Err(Status::bad_request(
        "the namespace of the provided object does not match the namespace sent on the request",
    )
    .into())
}

/// Defaults and validates a server-generated object without running admission.
pub(crate) fn prepare_internal(
    registry: &Registry,
    kind: &Kind,
    namespace: Option<&str>,
    object: &mut Value,
) -> ApiResult<()> {
    reset_metadata(registry, kind, namespace, object)?;
    prepare(registry, kind, object);
    validate(kind, object)
}

fn record_ownership(registry: &Registry, kind: &Kind, object: &mut Value, owner: FieldOwner<'_>) {
    let time = registry.storage.format_now();
    let author = |manager| Author { manager, subresource: "", time: &time };
    match owner {
        FieldOwner::Unmanaged => {}
        FieldOwner::Creator(manager) => {
            managed_fields::record_create(kind, object, &author(manager))
        }
        FieldOwner::Applier(applied, manager) => {
            applied.clone().write_managed_fields(object, None, &author(manager))
        }
    }
}

fn prepare(registry: &Registry, kind: &Kind, object: &mut Value) -> Vec<String> {
    defaults::apply(kind, object);
    let warnings = strategy::prepare_create(kind, object, registry.storage.now());
    // Default again, because some defaults depend on labels that the strategy generates
    // (spec/api.md 4.3).
    defaults::apply(kind, object);
    warnings
}

fn validate(kind: &Kind, object: &Value) -> ApiResult<()> {
    let errors = validation::validate_create(kind, object, EXTRA_RULES);
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Status::invalid(kind, meta::name(object), errors).into())
    }
}

/// The reason an object was not stored.
enum InsertError {
    /// The name is taken.
    NameConflict,
    /// Another server allocated concurrently, so admission must run again.
    AllocationConflict,
    Failed(ApiError),
}

impl<E: Into<ApiError>> From<E> for InsertError {
    fn from(error: E) -> Self {
        InsertError::Failed(error.into())
    }
}

/// Commits the object. `namespace_guard` is the condition that the namespace still accepts new
/// objects.
async fn store(
    registry: &Registry,
    review: &AdmissionReview<'_>,
    mut object: Value,
    allocation: Option<&Op>,
    mut namespace_guard: Option<Op>,
) -> Result<Arc<DecodedObject>, InsertError> {
    let AdmissionReview {
        requester: caller,
        kind,
        namespace,
        display_name: requested_name,
        dry_run,
        ..
    } = *review;
    let key: Arc<str> = keys::build_key(kind, namespace, meta::name(&object)).into();
    let value = conversion::encode(&registry.storage, kind, &mut object, None).await?;
    let value = keys::check_size(value, 0)?;
    for _ in 0..=MAX_WRITE_RETRIES {
        let definition_guard =
            served_kinds::check_active(&registry.storage, kind, requested_name).await?;
        let change =
            quota::ObjectChange { kind, namespace, requested_name, old: None, new: Some(&object) };
        let charge = quota::charge(&registry.admission, change).await?;
        if dry_run {
            let (existing, _) = registry.storage.store.get(&key).await?;
            return if existing.is_some() {
                Err(InsertError::NameConflict)
            } else {
                Ok(DecodedObject::unstored(object))
            };
        }
        capacity::check(&registry.storage, caller, &key, Growth::NewObject)?;
        capacity::check_member_share(
            &registry.storage,
            caller,
            review.namespace,
            Growth::NewObject,
        )
        .await?;
        let mut ops =
            vec![Op::Put { key: key.clone(), expect: Expect::Absent, value: value.clone() }];
        ops.extend(
            allocation.into_iter().chain(&namespace_guard).chain(&definition_guard).cloned(),
        );
        let pending = registry.storage.cache.begin_write(kind, &value, object);
        match charge
            .commit(&*registry.storage.store, Transaction { ops, relaxed: keys::is_relaxed(kind) })
            .await
        {
            Ok(committed) => return Ok(pending.confirm(&key, committed.revision)),
            Err(StoreError::Conflict { key: other, .. })
                if &*other == admission::ALLOCATION_KEY =>
            {
                return Err(InsertError::AllocationConflict);
            }
            Err(StoreError::Conflict { key: other, .. }) if other != key => {
                object = pending.into_object();
                if let (Some(namespace_guard), Some(namespace)) = (
                    namespace_guard
                        .as_mut()
                        .filter(|namespace_guard| *namespace_guard.key() == other),
                    namespace,
                ) {
                    *namespace_guard = namespace_lifecycle::check_active(
                        &registry.storage,
                        kind,
                        meta::name(&object),
                        namespace,
                    )
                    .await?;
                }
            }
            Err(StoreError::Conflict { .. }) => return Err(InsertError::NameConflict),
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::object_modified(kind, meta::name(&object)).into())
}
