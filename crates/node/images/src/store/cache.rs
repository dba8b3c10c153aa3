//! An in-memory cache of verified images, keyed by reference.
//!
//! Entries are valid for one version of the reference index, since other processes can import and
//! remove images.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use super::content::IndexStamp;
use crate::{Image, limits::MAX_CACHED_IMAGES};

/// A shared cache of verified images.
#[derive(Debug, Clone, Default)]
pub struct ImageCache(Arc<Mutex<CacheState>>);

#[derive(Debug, Default)]
struct CacheState {
    stamp: Option<IndexStamp>,
    images: BTreeMap<String, Image>,
}

impl ImageCache {
    /// Returns the cached image if the index is still at `stamp`.
    pub fn get(&self, stamp: Option<IndexStamp>, reference: &str) -> Option<Image> {
        let entries = self.0.lock();
        (stamp.is_some() && entries.stamp == stamp)
            .then(|| entries.images.get(reference).cloned())
            .flatten()
    }

    /// Caches an image. Take `stamp` before reading the image, so that a concurrent change
    /// invalidates the entry.
    pub fn insert(&self, stamp: Option<IndexStamp>, reference: &str, image: &Image) {
        let mut entries = self.0.lock();
        if entries.stamp != stamp || entries.images.len() >= MAX_CACHED_IMAGES {
            entries.images.clear();
            entries.stamp = stamp;
        }
        entries.images.insert(reference.to_owned(), image.clone());
    }
}
