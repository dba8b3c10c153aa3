//! Starts and stops the collection of custom kinds as their definitions change.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::{AbortHandle, BoxFuture, FutureExt, abortable};
use piecework_client::informer::{Delta, object_key};
use tokio::{sync::mpsc, task::JoinSet};

use super::{GarbageCollector, enqueue_deleting_owners, kinds::KindCache};
use crate::{
    Tasks,
    informers::{Informers, Watched, definitions::CustomResourceDefinition},
    registry::{ServedKind, strip_metadata},
    worker::propagate_panic,
};

pub(super) fn start(
    informers: &mut Informers,
    collector: Arc<GarbageCollector>,
    tasks: &mut Tasks,
) {
    let (sender, mut receiver) = mpsc::unbounded_channel::<BoxFuture<'static, ()>>();
    let mut running: BTreeMap<String, (Arc<KindCache>, AbortHandle)> = BTreeMap::new();
    // The handler itself registers a kind, so that all are known once the definitions are synced.
    informers.definitions.informer.add_handler(move |delta: &Delta<CustomResourceDefinition>| {
        let name = object_key(&delta.object().metadata);
        let wanted = delta.old_and_new().1.and_then(|new| ServedKind::from_definition(new));
        if running.get(&name).map(|(cache, _)| &*cache.kind) == wanted.as_ref() {
            return;
        }
        let previous = running.remove(&name);
        if let Some(kind) = wanted {
            let (cache, task) = watch_kind(collector.clone(), kind);
            let (task, handle) = abortable(task);
            // This fails only while the controllers are stopping.
            let _ = sender.send(task.map(drop).boxed());
            running.insert(name, (cache, handle));
        }
        if let Some((cache, handle)) = previous {
            handle.abort();
            collector.kinds.remove(&cache);
            // The deletion of these objects will no longer be observed.
            collector.kinds.enqueue_dependents_of_kind(&cache.kind);
            for object in cache.objects.list() {
                enqueue_deleting_owners(&object, &collector.kinds);
            }
        }
    });
    tasks.spawn(async move {
        let mut kinds = JoinSet::new();
        loop {
            tokio::select! {
                biased;
                Some(outcome) = kinds.join_next() => propagate_panic(outcome),
                Some(task) = receiver.recv() => drop(kinds.spawn(task)),
                else => return,
            }
        }
    });
}

/// Registers a kind, and returns a future that runs its informer and its workers.
fn watch_kind(
    collector: Arc<GarbageCollector>,
    kind: ServedKind,
) -> (Arc<KindCache>, BoxFuture<'static, ()>) {
    let mut watched = Watched::metadata_only(&collector.client, kind);
    watched.informer.set_transform(strip_metadata);
    let registered = super::register(&collector.kinds, &mut watched);
    let cache = registered.clone();
    let informer = watched.informer;
    let collect = async move {
        cache.objects.synced().await;
        // Until now, owners of this kind counted as present.
        collector.kinds.enqueue_dependents_of_kind(&cache.kind);
        collector.run(cache).await;
    };
    (registered, futures::future::join(informer.run(), collect).map(drop).boxed())
}
