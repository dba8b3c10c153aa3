//! Lists and watches one kind into an indexed cache.
//!
//! Every cache change is delivered to synchronous handlers exactly once and in order. Failures are
//! retried indefinitely with capped backoff, without jitter so that simulations are reproducible.

mod cache;
pub mod decoding;
#[cfg(test)]
mod fault_tests;
mod index;
mod objects;
mod packer;
#[cfg(test)]
mod packing_tests;
mod reflector;
#[cfg(test)]
mod tests;

use std::{fmt::Debug, sync::Arc};

use cache::StagedList;
pub use cache::{Cache, Delta, object_key};
use decoding::Decoder;
use kube::{
    Resource,
    api::{ListParams, ObjectMeta},
};
pub use objects::PackingPolicy;
use piecework_codec::Codec;
pub use reflector::RECONNECT_BACKOFF;
use tokio::sync::SetOnce;

use crate::{
    Api,
    metadata_only::StoredVersion,
    untyped::{list_watch::Sink, paging::ListPage},
};

type Handler<K> = Box<dyn FnMut(&Delta<K>) + Send>;
type BatchHandler<K> = Box<dyn FnMut(&[Delta<K>]) + Send>;
type Transform<K> = Box<dyn Fn(&mut K) + Send>;

/// Keeps a [`Cache`] in sync with the server. Add handlers and indexes, then call [`Self::run`].
///
/// `managedFields` is removed from all objects, because it is large and only the server uses it.
pub struct Informer<K> {
    api: Api<K>,
    selectors: ListParams,
    cache: Cache<K>,
    synced: Arc<SetOnce<()>>,
    handlers: Vec<Handler<K>>,
    batch_handlers: Vec<BatchHandler<K>>,
    decoder: Decoder<K>,
    transform: Option<Transform<K>>,
    /// Objects of the list in progress.
    staged: StagedList<K>,
}

impl<K> Informer<K>
where
    K: Resource + Clone + Codec + Debug + Send + Sync + 'static,
{
    /// Creates an informer and its cache. Only the label and field selectors of `selectors` are
    /// used.
    pub fn new(api: Api<K>, selectors: ListParams) -> (Informer<K>, Cache<K>) {
        let synced = Arc::new(SetOnce::new());
        let cache = Cache::new(Arc::clone(&synced));
        let informer = Informer {
            api,
            selectors,
            cache: cache.clone(),
            synced,
            handlers: Vec::new(),
            batch_handlers: Vec::new(),
            decoder: decoding::decode_full,
            transform: None,
            staged: StagedList::new(),
        };
        (informer, cache)
    }

    /// Adds a handler. Handlers run in registration order after the cache is updated, and must not
    /// block.
    pub fn add_handler(&mut self, handler: impl FnMut(&Delta<K>) + Send + 'static) {
        self.handlers.push(Box::new(handler));
    }

    /// Adds a handler that receives all deltas of a list or event in one call, after the per-delta
    /// handlers.
    pub fn add_batch_handler(&mut self, handler: impl FnMut(&[Delta<K>]) + Send + 'static) {
        self.batch_handlers.push(Box::new(handler));
    }

    /// Sets a function that modifies each object before it is cached, typically to drop unused
    /// fields.
    pub fn set_transform(&mut self, transform: impl Fn(&mut K) + Send + 'static) {
        self.transform = Some(Box::new(transform));
    }

    /// Sets a custom decoder, to skip unused fields of frequently changing kinds.
    pub fn set_decoder(&mut self, decoder: Decoder<K>) {
        self.decoder = decoder;
    }

    /// Keeps objects that are not in use as compressed JSON.
    ///
    /// The initial list is then cached and delivered one object at a time, even to batch handlers,
    /// because it may not fit in memory when decoded. Wait for [`Cache::synced`] before acting.
    pub fn set_packing(&mut self, policy: PackingPolicy<K>)
    where
        K: PartialEq,
    {
        self.cache.set_packing(policy);
    }

    fn apply_transform(&self, object: &mut K) {
        object.meta_mut().managed_fields = None;
        if let Some(transform) = &self.transform {
            transform(object);
        }
    }

    /// Adds an index for [`Cache::by_index`]. An object is indexed under every value that
    /// `function` returns.
    pub fn add_index(
        &mut self,
        name: impl Into<String>,
        function: impl Fn(&K) -> Vec<String> + Send + Sync + 'static,
    ) {
        self.cache.add_index(name.into(), Box::new(function));
    }

    /// Lists and watches until the future is dropped.
    pub async fn run(self) -> ! {
        reflector::start(self.api.raw.clone(), self.selectors.clone(), Box::new(self)).await
    }

    fn decode(&self, text: &str) -> serde_json::Result<K> {
        let mut object = (self.decoder)(text)?;
        self.apply_transform(&mut object);
        Ok(object)
    }

    fn notify(&mut self, deltas: &[Delta<K>]) {
        for delta in deltas {
            for handler in &mut self.handlers {
                handler(delta);
            }
        }
        if !deltas.is_empty() {
            self.batch_handlers.iter_mut().for_each(|handler| handler(deltas));
        }
    }
}

impl<K> Sink for Informer<K>
where
    K: Resource + Clone + Codec + Debug + Send + Sync + 'static,
{
    fn stage(&mut self, page: &ListPage) -> serde_json::Result<()> {
        for text in page.items() {
            let object = Arc::new(self.decode(text)?);
            let (key, mut changed) = self.cache.stage(object);
            if !self.synced.initialized()
                && self.cache.has_packing()
                && let Some(object) = changed.take()
            {
                let deltas = self.cache.put(object);
                self.notify(&deltas);
            }
            self.staged.insert(key, changed);
        }
        Ok(())
    }

    fn discard_staged(&mut self) {
        self.staged.clear();
    }

    fn commit_staged(&mut self) {
        let deltas = self.cache.replace(std::mem::take(&mut self.staged));
        self.notify(&deltas);
        // Already set if this is a relist.
        let _ = self.synced.set(());
    }

    fn apply(&mut self, text: &str, is_deleted: bool) -> serde_json::Result<Option<String>> {
        if is_deleted {
            let StoredVersion { name, namespace, resource_version } =
                StoredVersion::from_json(text)?;
            let key = object_key(&ObjectMeta { name, namespace, ..ObjectMeta::default() });
            let deltas = self.cache.delete(&key);
            self.notify(&deltas);
            return Ok(resource_version);
        }
        let object = self.decode(text)?;
        let version = object.meta().resource_version.clone();
        let deltas = self.cache.put(Arc::new(object));
        self.notify(&deltas);
        Ok(version)
    }
}
