//! The kinds that this server serves, derived from the stored CustomResourceDefinitions (ADR 0063).
//!
//! Nothing runs in the background. A request that may concern a custom kind compares the revisions
//! of the loaded definitions with the store, and so sees every write acknowledged before it.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use parking_lot::RwLock;
use piecework_api::{
    custom::{self, CustomDefinition},
    kinds::{self, Kind, KindRef, KindSet},
    status::Status,
};
use piecework_fairness::Seats;
use piecework_json::iter_raw_fields;
use piecework_store::{Entry, Expect, Op, Revision, Watch};
use tokio::sync::Mutex;

use super::{Storage, prefilter};
use crate::{
    error::{ApiError, ApiResult, OVERLOAD_RETRY_SECONDS},
    offload,
};

const PREFIX: &str = "/apiextensions.k8s.io/customresourcedefinitions/";

/// Watches of one definition that call its webhook at once. The others wait, and then usually find
/// the results in the cache.
pub const MAX_CONVERTING_WATCHES: usize = 2;

/// The current [`KindSet`] and the definitions that it was built from.
#[derive(Default)]
pub(crate) struct ServedKinds {
    current: RwLock<Arc<KindSet>>,
    /// By store key. Replaced after `current`, so that it is never ahead.
    definitions: RwLock<BTreeMap<Arc<str>, Arc<LoadedDefinition>>>,
    reloading: Mutex<()>,
}

struct LoadedDefinition {
    entry: Entry,
    /// Empty unless the definition is valid and established.
    kinds: Vec<KindRef>,
    /// See [`ServedKinds::find_watch_seats`].
    watch_seats: Seats,
}

impl LoadedDefinition {
    fn serves(&self, kind: &Kind) -> bool {
        self.kinds.iter().any(|served| served.schema_id() == kind.schema_id())
    }

    fn definition(&self) -> Option<&CustomDefinition> {
        self.kinds.first()?.custom_definition()
    }
}

impl ServedKinds {
    /// Returns the kinds as of the last refresh.
    pub(crate) fn current(&self) -> Arc<KindSet> {
        self.current.read().clone()
    }

    /// Returns the seats that watches of `kind` hold while they call its conversion webhook.
    pub(crate) fn find_watch_seats(&self, kind: &Kind) -> Option<Seats> {
        Some(self.get(&format!("{PREFIX}{}", kind.qualified_resource()))?.watch_seats.clone())
    }

    fn get(&self, key: &str) -> Option<Arc<LoadedDefinition>> {
        self.definitions.read().get(key).cloned()
    }

    fn is_loaded(&self, entries: &[Entry]) -> bool {
        let definitions = self.definitions.read();
        let loaded = definitions.values().map(|loaded| loaded.entry.mod_revision);
        loaded.eq(entries.iter().map(|entry| entry.mod_revision))
    }
}

/// Loads the definitions, if there are any, after the store was opened.
pub(crate) async fn initialize(storage: &Storage) -> ApiResult<()> {
    if storage.store.usage(PREFIX).in_directory == 0 { Ok(()) } else { refresh(storage).await }
}

/// Brings all custom kinds up to date.
pub(crate) async fn refresh(storage: &Storage) -> ApiResult<()> {
    let served = &storage.kinds;
    if served.is_loaded(&storage.store.list(PREFIX, None, 0, None).await?.entries) {
        return Ok(());
    }
    let _reloading = served.reloading.lock().await;
    // Read again, so that an older state never replaces a newer one.
    let entries = storage.store.list(PREFIX, None, 0, None).await?.entries;
    if served.is_loaded(&entries) {
        return Ok(());
    }
    // Even a small definition can take long to compile.
    offload::compute(offload::LARGE_BYTES, || {
        let definitions: BTreeMap<_, _> = entries
            .into_iter()
            .map(|entry| (entry.key.clone(), load(served.get(&entry.key), entry)))
            .collect();
        let kinds = definitions.values().flat_map(|loaded| loaded.kinds.iter().cloned());
        *served.current.write() = Arc::new(KindSet::with_custom(kinds));
        *served.definitions.write() = definitions;
    });
    Ok(())
}

/// Brings the kinds of the definition `PLURAL.GROUP` up to date.
pub(crate) async fn refresh_definition(storage: &Storage, name: &str) -> ApiResult<()> {
    find_current(storage, name).await.map(drop)
}

async fn find_current(storage: &Storage, name: &str) -> ApiResult<Option<Arc<LoadedDefinition>>> {
    let key = [PREFIX, name].concat();
    let stored = storage.store.get(&key).await?.0.map(|entry| entry.mod_revision);
    if stored != storage.kinds.get(&key).map(|loaded| loaded.entry.mod_revision) {
        Box::pin(refresh(storage)).await?;
    }
    Ok(storage.kinds.get(&key))
}

fn load(previous: Option<Arc<LoadedDefinition>>, entry: Entry) -> Arc<LoadedDefinition> {
    let compiled = match previous {
        Some(previous) if previous.entry.mod_revision == entry.mod_revision => return previous,
        Some(previous) if has_same_kinds(&previous.entry, &entry) => previous.definition().cloned(),
        _ => None,
    };
    let kinds = match compiled {
        Some(compiled) => {
            let terminating = find_raw(&entry, &["metadata", "deletionTimestamp"]).is_some();
            kinds::from_definition(&Arc::new(CustomDefinition { terminating, ..compiled }))
        }
        None => catch_unwind(AssertUnwindSafe(|| compile(&entry)))
            .unwrap_or_else(|_| Err("compiling it caused a panic".into()))
            .unwrap_or_else(|reason| {
                tracing::error!(key = &*entry.key, "cannot serve a stored definition: {reason}");
                Vec::new()
            }),
    };
    Arc::new(LoadedDefinition { entry, kinds, watch_seats: Seats::new(MAX_CONVERTING_WATCHES) })
}

fn compile(entry: &Entry) -> Result<Vec<KindRef>, String> {
    let object = piecework_json::from_slice(&entry.value).map_err(|error| error.to_string())?;
    if !custom::is_established(&object) {
        return Ok(Vec::new());
    }
    match CustomDefinition::parse(&object) {
        Ok(definition) => Ok(kinds::from_definition(&Arc::new(definition))),
        Err(errors) => Err(errors.first().map(ToString::to_string).unwrap_or_default()),
    }
}

/// Returns whether two revisions of an established definition are served alike.
fn has_same_kinds(left: &Entry, right: &Entry) -> bool {
    [&["metadata", "uid"][..], &["spec"], &["status", "acceptedNames"]]
        .into_iter()
        .all(|path| find_raw(left, path) == find_raw(right, path))
}

pub(super) fn find_raw<'a>(entry: &'a Entry, path: &[&str]) -> Option<&'a str> {
    path.iter().try_fold(str::from_utf8(&entry.value).ok()?, |object, field| {
        iter_raw_fields(object).find(|(name, _)| name == field).map(|(_, value)| value)
    })
}

/// For a custom kind, returns a precondition to commit with a new object, so that none is created
/// once the deletion of its definition has begun.
///
/// # Errors
///
/// Returns 404 if the definition is gone and 403 if it is terminating.
pub(crate) async fn check_active(
    storage: &Storage,
    kind: &Kind,
    name: &str,
) -> ApiResult<Option<Op>> {
    let Some(definition) = kind.custom_definition() else { return Ok(None) };
    let loaded = find_current(storage, &definition.name).await?.ok_or(ApiError::PageNotFound)?;
    let current = loaded.definition().filter(|current| current.uid == definition.uid);
    if current.ok_or(ApiError::PageNotFound)?.terminating {
        let reason = "create not allowed while custom resource definition is terminating";
        return Err(Status::forbidden(kind, name, reason).into());
    }
    let expect = Expect::Revision(loaded.entry.mod_revision);
    Ok(Some(Op::Check { key: loaded.entry.key.clone(), expect }))
}

/// Fails with 429, which clients retry, if the definition changed during the request. The old
/// schema could prune fields that others have written since.
pub(super) async fn check_current(storage: &Storage, kind: &Kind) -> ApiResult<()> {
    let name = kind.qualified_resource();
    if find_current(storage, &name).await?.ok_or(ApiError::PageNotFound)?.serves(kind) {
        return Ok(());
    }
    let message = format!("the definition of {name} changed during the request; try again");
    Err(Status::too_many_requests(message, OVERLOAD_RETRY_SECONDS).into())
}

/// Notices when a custom kind is changed or removed.
pub(crate) struct DefinitionWatch {
    key: String,
    /// `None` if the kind was outdated from the start.
    changes: Option<Watch>,
}

impl DefinitionWatch {
    /// Watches for changes after the recent revision `after`. Returns `None` for a built-in kind.
    pub(crate) async fn start(
        storage: &Storage,
        kind: &Kind,
        after: Revision,
    ) -> ApiResult<Option<Self>> {
        let Some(CustomDefinition { name, .. }) = kind.custom_definition() else { return Ok(None) };
        let filter = prefilter::build_name_filter(name.clone());
        let changes = storage.store.watch_filtered(PREFIX, Some(&filter), after).await?;
        let is_current =
            find_current(storage, name).await?.is_some_and(|loaded| loaded.serves(kind));
        Ok(Some(DefinitionWatch {
            key: format!("{PREFIX}{name}"),
            changes: is_current.then_some(changes),
        }))
    }

    /// Returns the revision at which the kind became outdated, or 0 if it is unknown. Cancel-safe.
    pub(crate) async fn wait_until_outdated(&mut self) -> Revision {
        let Some(changes) = &mut self.changes else { return 0 };
        while let Some(Ok(batch)) = changes.recv().await {
            for change in batch.iter().filter(|change| *change.key == *self.key) {
                let states = change.previous.as_ref().zip(change.entry.as_ref());
                if !states.is_some_and(|(before, after)| has_same_kinds(before, after)) {
                    return change.revision;
                }
            }
        }
        0
    }
}
