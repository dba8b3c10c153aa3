//! Informer: list + watch of one kind into an ordered cache, with deltas to handlers and indexes.
//!
//! In: a `crate::Api` and selectors. Out: a cache that follows the server, and every change exactly once, in order, to synchronous handlers.
//! Never: polls; gives up (it retries for ever, with bounded delays and without jitter, so that a run can be replayed).

mod cache;
pub mod decoding;
mod events;
#[cfg(test)]
mod fault_tests;
mod reflector;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use crate::Api;
use kube::Resource;
use kube::api::ListParams;
use piecework_codec::Codec;
use tokio::sync::SetOnce;

pub use cache::{Cache, Delta, object_key};
use decoding::Decoder;
use reflector::{Reflector, Sink};

use crate::backoff::RetryLimits;

/// Objects per page of a list.
pub const LIST_PAGE: u32 = 500;
/// A page that takes longer counts as lost.
pub const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the server may take to answer that a watch has begun.
pub const WATCH_START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the server is asked to keep one watch open. A dead one must be found well before a Job stops waiting to see its new Pods.
pub const WATCH_SECONDS: u32 = 140;
/// A watch that is silent for longer than it may last is a dead connection.
pub const WATCH_SILENCE: Duration = Duration::from_secs(WATCH_SECONDS as u64 + 10);
/// A watch that ended sooner, without any event, counts as a failure.
pub const WATCH_MINIMUM: Duration = Duration::from_secs(1);
/// Delays between failed lists and watches.
pub const RECONNECT: RetryLimits = RetryLimits { base: Duration::from_millis(50), cap: Duration::from_secs(30) };

type Handler<K> = Box<dyn FnMut(&Delta<K>) + Send>;
type HandlerOfAll<K> = Box<dyn FnMut(&[Delta<K>]) + Send>;
type Transform<K> = Box<dyn Fn(&mut K) + Send>;

/// Follows one kind. Add handlers and indexes, then `run` it. Objects come without `managedFields`: only the server reads them, and they
/// are a large part of an object.
pub struct Informer<K> {
    api: Api<K>,
    selectors: ListParams,
    cache: Cache<K>,
    synced: Arc<SetOnce<()>>,
    handlers: Vec<Handler<K>>,
    handlers_of_all: Vec<HandlerOfAll<K>>,
    decoder: Decoder<K>,
    transform: Option<Transform<K>>,
    /// Objects of the list in progress.
    staged: Vec<Arc<K>>,
}

impl<K> Informer<K>
where
    K: Resource + Clone + Codec + Debug + Send + Sync + 'static,
{
    /// `selectors`: the label and field selector are used, paging and versions are the informer's business.
    pub fn new(api: Api<K>, selectors: ListParams) -> (Informer<K>, Cache<K>) {
        let synced = Arc::new(SetOnce::new());
        let cache = Cache::new(Arc::clone(&synced));
        let informer = Informer {
            api,
            selectors,
            cache: cache.clone(),
            synced,
            handlers: Vec::new(),
            handlers_of_all: Vec::new(),
            decoder: decoding::whole,
            transform: None,
            staged: Vec::new(),
        };
        (informer, cache)
    }

    /// Handlers are called in the order they were added, after the cache shows the change; they must not block.
    pub fn add_handler(&mut self, handler: impl FnMut(&Delta<K>) + Send + 'static) {
        self.handlers.push(Box::new(handler));
    }

    /// For who must not act on half of a list: gets all that one list or one event changed, after the other handlers.
    pub fn add_handler_of_all(&mut self, handler: impl FnMut(&[Delta<K>]) + Send + 'static) {
        self.handlers_of_all.push(Box::new(handler));
    }

    /// Changes every object before the cache and the handlers see it: what nobody reads need not be kept.
    pub fn set_transform(&mut self, transform: impl Fn(&mut K) + Send + 'static) {
        self.transform = Some(Box::new(transform));
    }

    /// For kinds that change often: what nobody reads need not be decoded either.
    pub fn set_decoder(&mut self, decoder: Decoder<K>) {
        self.decoder = decoder;
    }

    fn reduce(&self, object: &mut K) {
        object.meta_mut().managed_fields = None;
        if let Some(transform) = &self.transform {
            transform(object);
        }
    }

    /// Makes `Cache::by_index(name, …)` answer; an object is found under every value the function gives for it.
    pub fn add_index(&mut self, name: impl Into<String>, function: impl Fn(&K) -> Vec<String> + Send + Sync + 'static) {
        self.cache.add_index(name.into(), Box::new(function));
    }

    /// Follows the server until the future is dropped.
    pub async fn run(self) -> Infallible {
        Reflector::start(self.api.raw.clone(), self.selectors.clone(), Box::new(self)).await
    }

    fn decode(&self, text: &str) -> serde_json::Result<K> {
        let mut object = (self.decoder)(text)?;
        self.reduce(&mut object);
        Ok(object)
    }

    fn tell(&mut self, deltas: &[Delta<K>]) {
        for delta in deltas {
            for handler in &mut self.handlers {
                handler(delta);
            }
        }
        if !deltas.is_empty() {
            self.handlers_of_all.iter_mut().for_each(|handler| handler(deltas));
        }
    }
}

impl<K> Sink for Informer<K>
where
    K: Resource + Clone + Codec + Debug + Send + Sync + 'static,
{
    fn stage(&mut self, text: &str) -> serde_json::Result<()> {
        let object = self.decode(text)?;
        self.staged.push(self.cache.shared(object));
        Ok(())
    }

    fn discard_staged(&mut self) {
        self.staged = Vec::new();
    }

    fn commit_staged(&mut self) {
        let deltas = self.cache.replace(std::mem::take(&mut self.staged));
        self.tell(&deltas);
        // Already set if this is a relist.
        let _ = self.synced.set(());
    }

    fn put(&mut self, text: &str) -> serde_json::Result<Option<String>> {
        let object = self.decode(text)?;
        let version = object.meta().resource_version.clone();
        let deltas = self.cache.put(Arc::new(object));
        self.tell(&deltas);
        Ok(version)
    }

    fn delete(&mut self, key: &str) {
        let deltas = self.cache.delete(key);
        self.tell(&deltas);
    }
}
