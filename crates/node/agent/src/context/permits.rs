//! Concurrency limits for sandbox starts, container starts, image pulls and collected files.
//!
//! The limits are arranged so that one unresponsive filesystem or registry cannot tie up all
//! permits.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::pin,
    sync::{Arc, Weak},
};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use piecework_fairness::{Seats, flow_id};
use piecework_images::reference::Reference;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{
    CONCURRENT_OUTBOXES_PER_NAMESPACE, CONCURRENT_PULLS, CONCURRENT_PULLS_PER_ACCOUNT,
    CONCURRENT_PULLS_PER_IMAGE, CONCURRENT_PULLS_PER_REGISTRY, CONCURRENT_STARTS,
    START_PERMIT_TIMEOUT,
};

/// The kind of object being started.
#[derive(Clone, Copy, Hash)]
pub enum StartKind {
    Sandbox,
    Container,
}

/// The scope of a transfer's concurrency limit.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum TransferScope {
    Account(String),
    Image(String),
    Registry(String),
    AllPulls,
    /// The collected files of a namespace.
    Outbox(String),
}

/// The node's start and pull permits.
pub struct Permits {
    starts: Seats,
    /// Each semaphore lives only while a transfer holds it or waits for it.
    transfers: Mutex<BTreeMap<TransferScope, Weak<Semaphore>>>,
}

impl Default for Permits {
    fn default() -> Self {
        Permits { starts: Seats::new(CONCURRENT_STARTS), transfers: Mutex::default() }
    }
}

impl Permits {
    /// Runs `work` under a start permit, which is released early if `work` is slow.
    ///
    /// Thousands of Pods may be waiting, so permits are queued fairly by namespace, then priority
    /// class, then `kind`. Without the last level, no container would start until every waiting Pod
    /// had its sandbox.
    pub async fn run_start<T>(
        &self,
        pod: &Pod,
        kind: StartKind,
        work: impl Future<Output = T>,
    ) -> T {
        let class = pod.spec.as_ref().and_then(|spec| spec.priority_class_name.as_deref());
        let seat = self
            .starts
            .acquire(&[flow_id(&pod.metadata.namespace), flow_id(class), flow_id(kind)])
            .await;
        let mut work = pin!(work);
        if let Ok(result) = tokio::time::timeout(START_PERMIT_TIMEOUT, work.as_mut()).await {
            return result;
        }
        drop(seat);
        work.await
    }

    /// Acquires the permits to hold while pulling `image`, for a team member's `account` if any.
    pub async fn acquire_pull(
        &self,
        image: &str,
        account: Option<&str>,
    ) -> Vec<OwnedSemaphorePermit> {
        let registry =
            Reference::parse(image).map(|reference| reference.registry).unwrap_or_default();
        // Acquire the narrowest scope first, so that a waiter holds no permit that unrelated pulls
        // need.
        let limits = [
            (TransferScope::Image(image.to_owned()), CONCURRENT_PULLS_PER_IMAGE),
            (TransferScope::Registry(registry), CONCURRENT_PULLS_PER_REGISTRY),
            (TransferScope::AllPulls, CONCURRENT_PULLS),
        ];
        let mut permits = Vec::new();
        let own = account
            .map(|name| (TransferScope::Account(name.to_owned()), CONCURRENT_PULLS_PER_ACCOUNT));
        for (scope, limit) in own.into_iter().chain(limits) {
            // The semaphores are never closed.
            permits.extend(self.get_or_create_semaphore(scope, limit).acquire_owned().await);
        }
        permits
    }

    /// Acquires the permit to hold while storing the Pod's collected files.
    pub async fn acquire_outbox(&self, pod: &Pod) -> Option<OwnedSemaphorePermit> {
        let scope = TransferScope::Outbox(pod.metadata.namespace.clone().unwrap_or_default());
        self.get_or_create_semaphore(scope, CONCURRENT_OUTBOXES_PER_NAMESPACE)
            .acquire_owned()
            .await
            .ok()
    }

    fn get_or_create_semaphore(&self, scope: TransferScope, permits: usize) -> Arc<Semaphore> {
        let mut semaphores = self.transfers.lock();
        semaphores.get(&scope).and_then(Weak::upgrade).unwrap_or_else(|| {
            semaphores.retain(|_, semaphore| semaphore.strong_count() > 0);
            let new = Arc::new(Semaphore::new(permits));
            semaphores.insert(scope, Arc::downgrade(&new));
            new
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, future};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hung_starts_release_their_permits() {
        let permits = Permits::default();
        let pod = Pod::default();
        let started = tokio::time::Instant::now();
        let hung = (0..CONCURRENT_STARTS)
            .map(|_| permits.run_start(&pod, StartKind::Container, future::pending::<()>()));
        tokio::select! {
            biased;
            _ = future::join_all(hung) => unreachable!("pending futures cannot complete"),
            waited = permits.run_start(
                &pod,
                StartKind::Container,
                async { started.elapsed() }
            ) => assert_eq!(waited, START_PERMIT_TIMEOUT),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn start_cancelled_while_queued_does_not_run() {
        let permits = Permits::default();
        let pod = Pod::default();
        let cancellation = crate::worker::cancellation::Cancellation::default();
        let slow = (0..CONCURRENT_STARTS).map(|_| {
            permits.run_start(
                &pod,
                StartKind::Container,
                tokio::time::sleep(START_PERMIT_TIMEOUT / 2),
            )
        });
        let queued = permits.run_start(
            &pod,
            StartKind::Container,
            cancellation.run_unless_cancelled(async { "begun" }),
        );
        let (_, result, ()) =
            future::join3(future::join_all(slow), queued, async { cancellation.set(true) }).await;
        assert_eq!(result, None);
    }

    #[test]
    fn one_member_cannot_hold_all_pull_permits() {
        let permits = Permits::default();
        let pull = |image: &str, account| permits.acquire_pull(image, Some(account)).now_or_never();
        let held: Vec<_> =
            (0..100).filter_map(|host| pull(&format!("r{host}.example/a"), "bob")).collect();
        assert_eq!(held.len(), CONCURRENT_PULLS_PER_ACCOUNT);
        assert!(pull("busybox", "alice").is_some());
    }

    #[test]
    fn limits_pulls_per_image_and_registry() {
        let permits = Permits::default();
        let mut held = Vec::new();
        // (image, how many of 100 pulls start while all earlier pulls are still running)
        let rows = [
            ("dead.example/a", 4),
            ("dead.example/b", 4),
            ("dead.example/c", 0),
            ("busybox", 4),
            ("x.example/a", 4),
            ("y.example/a", 0),
        ];
        for (image, expected) in rows {
            let started: Vec<_> =
                (0..100).filter_map(|_| permits.acquire_pull(image, None).now_or_never()).collect();
            assert_eq!(started.len(), expected, "{image}");
            held.push(started);
        }
        drop(held);
        let _last = permits.acquire_pull("other", None).now_or_never();
        assert_eq!(permits.transfers.lock().len(), 3);
    }
}
