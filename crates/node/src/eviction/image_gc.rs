//! Removes images that nobody uses when the disk fills up (the kubelet's image garbage collection).
//!
//! In: the image store, what runs, the Pods of this node. Out: images removed, oldest use first. Never: an image that was imported (it
//! could not be had again), that a Pod or a container uses, or that has just arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use piecework_client::informer::Cache;
use piecework_images::Image;
use tokio::sync::Mutex;

use crate::Housekeeping;
use crate::context::Context;
use crate::host::disk;
use crate::limits::{IMAGE_COLLECTION_PERIOD, IMAGE_REMOVAL_PAUSE, IMAGE_REMOVAL_TRIES, LEAST_IMAGE_AGE_SECONDS};
use crate::pod::spec;

/// When images were first seen and last used, by id.
#[derive(Debug, Default)]
struct Seen {
    images: BTreeMap<String, (Timestamp, Timestamp)>,
}

impl Seen {
    fn look(&mut self, images: &[Image], used: &BTreeSet<String>, now: Timestamp) {
        self.images.retain(|id, _| images.iter().any(|image| image.id == *id));
        for image in images {
            let (first, last) = self.images.entry(image.id.clone()).or_insert((now, now));
            // After the clock was set back it would count as new for hours, and Pods would be evicted in its place.
            *first = now.min(*first);
            if used.contains(&image.id) {
                *last = now;
            }
        }
    }

    /// What may go, in the order in which it goes.
    fn candidates(&self, images: &[Image], used: &BTreeSet<String>, now: Timestamp) -> Vec<String> {
        let young = |first: Timestamp| now.duration_since(first) < SignedDuration::from_secs(LEAST_IMAGE_AGE_SECONDS);
        // One id may stand for several: what was pulled under one name may have been imported under another.
        let imported: BTreeSet<&str> = images.iter().filter(|image| !image.pulled).map(|image| image.id.as_str()).collect();
        let mut found: Vec<(Timestamp, &str)> = images
            .iter()
            .filter(|image| !imported.contains(image.id.as_str()) && !used.contains(&image.id))
            .filter_map(|image| Some((self.images.get(&image.id)?, image.id.as_str())))
            .filter(|((first, _), _)| !young(*first))
            .map(|((_, last), id)| (*last, id))
            .collect();
        found.sort_unstable();
        found.dedup();
        found.into_iter().map(|(_, id)| id.to_owned()).collect()
    }
}

/// What is remembered between looks.
#[derive(Debug, Default)]
pub struct Collector {
    seen: Mutex<Seen>,
}

impl Collector {
    /// Looks for ever.
    pub async fn watch(&self, context: Arc<Context>, pods: Cache<Pod>, keeping: Housekeeping) -> Infallible {
        loop {
            tokio::time::sleep(IMAGE_COLLECTION_PERIOD).await;
            if let Err(error) = self.collect(&context, &pods, &keeping).await {
                tracing::warn!(error, "images could not be collected; the next look tries again");
            }
        }
    }

    async fn collect(&self, context: &Context, pods: &Cache<Pod>, keeping: &Housekeeping) -> Result<(), String> {
        let mut seen = self.seen.lock().await;
        let candidates = look(context, pods, &mut seen).await?;
        if used_percent(context).await? < keeping.image_high_percent {
            return Ok(());
        }
        remove_garbage(context).await;
        for id in candidates {
            if used_percent(context).await? <= keeping.image_low_percent || !remove(context, &id).await {
                break;
            }
        }
        Ok(())
    }

    /// All that nobody uses goes, before a Pod has to. Waits a while for pulls to end.
    pub async fn remove_unused(&self, context: &Context, pods: &Cache<Pod>) -> Result<(), String> {
        let mut seen = self.seen.lock().await;
        'anew: for _ in 0..IMAGE_REMOVAL_TRIES {
            let candidates = look(context, pods, &mut seen).await?;
            remove_garbage(context).await;
            for id in &candidates {
                if !remove(context, id).await {
                    tokio::time::sleep(IMAGE_REMOVAL_PAUSE).await;
                    continue 'anew;
                }
            }
            return Ok(());
        }
        Err("others are being pulled".into())
    }
}

async fn look(context: &Context, pods: &Cache<Pod>, seen: &mut Seen) -> Result<Vec<String>, String> {
    let images = context.images.list().await.map_err(|error| error.to_string())?;
    let used = used(context, pods).await?;
    let now = context.clock.now();
    seen.look(&images, &used, now);
    Ok(seen.candidates(&images, &used, now))
}

/// What no image needs any more: its tag has moved on, or its pull failed.
async fn remove_garbage(context: &Context) {
    if let Err(error) = context.images.collect_garbage().await {
        tracing::warn!(%error, "what no image needs any more could not be removed");
    }
}

/// Whether to go on with the next: pulls keep all images, but one that cannot be removed does not keep the others.
async fn remove(context: &Context, id: &str) -> bool {
    match context.images.remove(id).await {
        Ok(false) => return false,
        Ok(true) => tracing::info!(id, "removed an image that nobody uses, because the disk is filling up"),
        Err(error) => tracing::warn!(id, %error, "an image could not be removed"),
    }
    true
}

/// Images of containers on this machine, and of Pods that have not ended.
async fn used(context: &Context, pods: &Cache<Pod>) -> Result<BTreeSet<String>, String> {
    let (mut used, mut names) = (BTreeSet::new(), BTreeSet::new());
    for sandbox in context.runtime.list().await.map_err(|error| error.to_string())? {
        let images = sandbox.containers.into_values().map(|container| container.image_id);
        let (exact, ids): (Vec<String>, Vec<String>) = images.partition(|image| image.contains('@'));
        used.extend(ids);
        names.extend(exact);
    }
    for pod in pods.list() {
        if let Some(pod_spec) = pod.spec.as_ref().filter(|_| !spec::has_ended(&pod)) {
            names.extend(spec::all_containers(pod_spec).filter_map(|container| container.image.clone()));
            names.extend(pod_spec.ephemeral_containers.iter().flatten().filter_map(|container| container.image.clone()));
        }
    }
    for name in names {
        // One that is not there, or has no valid name, keeps nothing.
        if let Ok(Some(image)) = context.images.get(&name).await {
            used.insert(image.id);
        }
    }
    Ok(used)
}

async fn used_percent(context: &Context) -> Result<u64, String> {
    let root = context.images.root().unwrap_or(context.paths.data()).to_owned();
    let found = disk::work(move || nix::sys::statvfs::statvfs(&root)).await?.map_err(|error| error.to_string())?;
    let (all, free) = (found.blocks().max(1), found.blocks_available());
    Ok(100 - (free.min(all) * 100).div_ceil(all))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use piecework_images::ImageConfig;

    use super::*;

    #[test]
    fn the_longest_unused_goes_first() {
        let image = |id: &str, pulled: bool| Image {
            id: id.into(),
            references: Vec::new(),
            digests: Vec::new(),
            size_bytes: 0,
            layers: Vec::new(),
            config: ImageConfig::default(),
            pulled,
        };
        let at = |seconds: i64| Timestamp::from_second(seconds).unwrap();
        let mut seen = Seen::default();
        let mut images = vec![image("old", true), image("used", true), image("imported", false), image("newer", true)];
        // The same image under other names: from a second registry, and from where the imported one was made.
        images.extend([image("old", true), image("imported", true)]);
        let used = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<String>>();
        seen.look(&images, &used(&["used", "newer"]), at(0));
        seen.look(&images, &used(&["used", "newer"]), at(100));
        seen.look(&images, &used(&["used"]), at(200));
        images.push(image("young", true));
        seen.look(&images, &used(&["used"]), at(300));
        assert_eq!(seen.candidates(&images, &used(&["used"]), at(310)), ["old", "newer"]);
        assert_eq!(seen.candidates(&images, &used(&[]), at(500)), ["old", "newer", "used", "young"]);
        seen.look(&images, &used(&[]), at(-9000));
        assert_eq!(seen.candidates(&images, &used(&[]), at(-8800)).len(), 4, "the clock was set back");
    }
}
