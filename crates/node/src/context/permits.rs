//! What a node does only so many of at a time: starts and pulls.
//!
//! In: who wants to, and of which image. Out: its turn. Never: all turns with those who wait for one and the same thing, such as a
//! filesystem or a registry that does not answer.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use k8s_openapi::api::core::v1::Pod;
use piecework_fairness::{Seats, name};
use piecework_images::reference::Reference;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{CONCURRENT_PULLS, CONCURRENT_PULLS_OF_IMAGE, CONCURRENT_PULLS_OF_REGISTRY, CONCURRENT_STARTS, START_TURN};

/// What is started.
#[derive(Clone, Copy, Hash)]
pub enum Making {
    Sandbox,
    Container,
}

/// Whose pulls count together.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Pulls {
    OfImage(String),
    OfRegistry(String),
    All,
}

pub struct Turns {
    starts: Seats,
    /// Each lives while somebody pulls or waits.
    pulls: Mutex<BTreeMap<Pulls, Weak<Semaphore>>>,
}

impl Default for Turns {
    fn default() -> Self {
        Turns { starts: Seats::new(CONCURRENT_STARTS), pulls: Mutex::default() }
    }
}

impl Turns {
    /// A node may have a thousand Pods that wait: namespaces take turns, and within each the priority classes. So do sandboxes and
    /// containers, or no container would start before the last of those Pods has its sandbox.
    pub async fn make<T>(&self, pod: &Pod, what: Making, work: impl Future<Output = T>) -> T {
        let class = pod.spec.as_ref().and_then(|spec| spec.priority_class_name.as_deref());
        let seat = self.starts.take(&[name(&pod.metadata.namespace), name(class), name(what)]).await;
        let mut work = pin!(work);
        if let Ok(done) = tokio::time::timeout(START_TURN, work.as_mut()).await {
            return done;
        }
        drop(seat);
        work.await
    }

    /// To be held while the image is pulled.
    pub async fn to_pull(&self, image: &str) -> Vec<OwnedSemaphorePermit> {
        let registry = Reference::parse(image).map(|reference| reference.registry).unwrap_or_default();
        // The narrowest first: who waits for one holds none that others need.
        let limits = [
            (Pulls::OfImage(image.to_owned()), CONCURRENT_PULLS_OF_IMAGE),
            (Pulls::OfRegistry(registry), CONCURRENT_PULLS_OF_REGISTRY),
            (Pulls::All, CONCURRENT_PULLS),
        ];
        let mut permits = Vec::new();
        for (pulls, most) in limits {
            // None is ever closed.
            permits.extend(self.semaphore(pulls, most).acquire_owned().await);
        }
        permits
    }

    fn semaphore(&self, pulls: Pulls, permits: usize) -> Arc<Semaphore> {
        let mut all = self.pulls.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&pulls).and_then(Weak::upgrade).unwrap_or_else(|| {
            all.retain(|_, semaphore| semaphore.strong_count() > 0);
            let new = Arc::new(Semaphore::new(permits));
            all.insert(pulls, Arc::downgrade(&new));
            new
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, future};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn starts_that_hang_give_their_turns_away() {
        let (turns, pod, begun) = (Turns::default(), Pod::default(), tokio::time::Instant::now());
        let hang = (0..CONCURRENT_STARTS).map(|_| turns.make(&pod, Making::Container, future::pending::<()>()));
        tokio::select! {
            biased;
            _ = future::join_all(hang) => unreachable!("they hang"),
            waited = turns.make(&pod, Making::Container, async { begun.elapsed() }) => assert_eq!(waited, START_TURN),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_that_is_withdrawn_while_it_waits_is_not_begun() {
        let (turns, pod, withdrawal) = (Turns::default(), Pod::default(), crate::worker::cancellation::Withdrawal::default());
        let slow = (0..CONCURRENT_STARTS).map(|_| turns.make(&pod, Making::Container, tokio::time::sleep(START_TURN / 2)));
        let waits = turns.make(&pod, Making::Container, withdrawal.unless(async { "begun" }));
        let (_, done, ()) = future::join3(future::join_all(slow), waits, async { withdrawal.set(true) }).await;
        assert_eq!(done, None);
    }

    #[test]
    fn no_image_and_no_registry_has_all_pulls() {
        let (turns, mut held) = (Turns::default(), Vec::new());
        // (image, how many of a hundred Pods begin to pull it while those before go on)
        let rows =
            [("dead.example/a", 4), ("dead.example/b", 4), ("dead.example/c", 0), ("busybox", 4), ("x.example/a", 4), ("y.example/a", 0)];
        for (image, expected) in rows {
            let begun: Vec<_> = (0..100).filter_map(|_| turns.to_pull(image).now_or_never()).collect();
            assert_eq!(begun.len(), expected, "{image}");
            held.push(begun);
        }
        drop(held);
        let _last = turns.to_pull("other").now_or_never();
        assert_eq!(turns.pulls.lock().unwrap().len(), 3);
    }
}
