//! Images that were read and verified once, by the reference they were asked for.
//!
//! In: images read from the store, with the state of its index. Out: the same images while the index is in that state. Never: an image of
//! another state: other processes import and remove images in the same directory.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use super::content::Stamp;
use crate::Image;
use crate::limits::KNOWN_IMAGES;

#[derive(Debug, Clone, Default)]
pub struct Known(Arc<Mutex<Verified>>);

#[derive(Debug, Default)]
struct Verified {
    of: Option<Stamp>,
    images: BTreeMap<String, Image>,
}

impl Known {
    pub fn get(&self, stamp: Option<Stamp>, reference: &str) -> Option<Image> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (stamp.is_some() && known.of == stamp).then(|| known.images.get(reference).cloned()).flatten()
    }

    /// `stamp`: of the index from before the image was read. If the index changed meanwhile, the next look sees another stamp.
    pub fn keep(&self, stamp: Option<Stamp>, reference: &str, image: &Image) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.of != stamp || known.images.len() >= KNOWN_IMAGES {
            known.images.clear();
            known.of = stamp;
        }
        known.images.insert(reference.to_owned(), image.clone());
    }
}
