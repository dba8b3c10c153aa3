//! Owners that are gone for good: a uid never comes back, so the API server is asked once for all Pods of a deleted Job.
//!
//! In: owners that the API server did not know, by place and uid. Out: whether one is among the newest of them. Never: more than
//! `GC_ABSENT_OWNERS`; an owner taken for another with its uid: a reference with a wrong name or kind says nothing of the right one.

use super::Key;
use crate::limits::GC_ABSENT_OWNERS;
use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
};

#[derive(Default)]
pub struct AbsentOwners(Mutex<Known>);

/// The oldest first, in one piece. These outlast all else of the Jobs that were deleted, and each small string of its own would keep a page
/// of the allocator: 7 MiB for 500 owners.
#[derive(Default)]
struct Known {
    /// Of each its place's name, then its uid.
    text: String,
    owners: VecDeque<Shape>,
}

#[derive(PartialEq)]
struct Shape {
    kind: usize,
    name_bytes: usize,
    uid_bytes: usize,
}

impl Shape {
    fn of((kind, name): &Key, uid: &str) -> Self {
        Shape { kind: *kind, name_bytes: name.len(), uid_bytes: uid.len() }
    }

    fn bytes(&self) -> usize {
        self.name_bytes + self.uid_bytes
    }
}

impl Known {
    fn contains(&self, place: &Key, uid: &str) -> bool {
        let (wanted, mut before) = (Shape::of(place, uid), self.text.as_str());
        // Mostly it is the last one that was asked for.
        self.owners.iter().rev().any(|shape| {
            let text;
            (before, text) = before.split_at(before.len() - shape.bytes());
            *shape == wanted && text.strip_suffix(uid) == Some(&place.1)
        })
    }
}

impl AbsentOwners {
    pub fn contains(&self, place: &Key, uid: &str) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(place, uid)
    }

    pub fn add(&self, place: &Key, uid: &str) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.contains(place, uid) {
            return;
        }
        if known.owners.len() >= GC_ABSENT_OWNERS
            && let Some(oldest) = known.owners.pop_front()
        {
            known.text.drain(..oldest.bytes());
        }
        known.text.extend([&place.1, uid]);
        known.owners.push_back(Shape::of(place, uid));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_are_known_by_place_and_uid() {
        let absent = AbsentOwners::default();
        let place = |name: &str| (1, format!("default/{name}"));
        for number in 0..=GC_ABSENT_OWNERS {
            absent.add(&place("a"), &number.to_string());
            absent.add(&place("a"), &number.to_string());
        }
        assert!(!absent.contains(&place("a"), "0") && absent.contains(&place("a"), "1"));
        assert!(!absent.contains(&place("b"), "1") && !absent.contains(&(2, place("a").1), "1"));
        absent.add(&place("é"), "12");
        assert!(absent.contains(&place("é"), "12") && !absent.contains(&place("é1"), "2"));
        assert!(!absent.contains(&place("a"), "1") && absent.contains(&place("a"), "2"));
    }
}
