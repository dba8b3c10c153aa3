//! A non-blocking concurrency limiter with a per-Pod cap, so that one Pod cannot starve the others.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use piecework_runtime::forwarding::AddressRange;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits concurrent connections or queries, in total and per Pod.
pub struct PeerLimiter {
    total: Arc<Semaphore>,
    per_pod: usize,
    range: AddressRange,
    /// Semaphores of the Pods that currently hold permits.
    pods: HashMap<IpAddr, Arc<Semaphore>>,
}

/// A permit that is released on drop.
pub struct PeerPermit {
    _total: OwnedSemaphorePermit,
    _pod: Option<OwnedSemaphorePermit>,
}

impl PeerLimiter {
    /// Creates a limiter for Pods in `range`. Other peers are host processes, which share an
    /// address and are subject only to the total limit.
    pub fn new(total: usize, per_pod: usize, range: AddressRange) -> Self {
        PeerLimiter { total: Arc::new(Semaphore::new(total)), per_pod, range, pods: HashMap::new() }
    }

    /// Returns a permit, or `None` if either limit is reached.
    pub fn try_acquire(&mut self, peer: IpAddr) -> Option<PeerPermit> {
        self.pods.retain(|_, semaphore| semaphore.available_permits() < self.per_pod);
        let pod_permit = match peer {
            IpAddr::V4(address) if self.range.contains(address) => {
                let semaphore =
                    self.pods.entry(peer).or_insert_with(|| Arc::new(Semaphore::new(self.per_pod)));
                Some(Arc::clone(semaphore).try_acquire_owned().ok()?)
            }
            _ => None,
        };
        Some(PeerPermit {
            _total: Arc::clone(&self.total).try_acquire_owned().ok()?,
            _pod: pod_permit,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn one_pod_cannot_take_all_permits() {
        let [first_pod, second_pod, host]: [IpAddr; 3] =
            ["10.4.8.2", "10.4.8.3", "127.0.0.1"].map(|text| text.parse().unwrap());
        let mut limiter = PeerLimiter::new(8, 3, "10.4.8.0/22".parse().unwrap());
        let permits: Vec<PeerPermit> =
            std::iter::from_fn(|| limiter.try_acquire(first_pod)).collect();
        assert_eq!(permits.len(), 3);
        assert!(limiter.try_acquire(second_pod).is_some() && limiter.try_acquire(host).is_some());
        drop(permits);
        assert!(limiter.try_acquire(first_pod).is_some());
        let host_permits: Vec<PeerPermit> =
            std::iter::from_fn(|| limiter.try_acquire(host)).collect();
        assert_eq!((host_permits.len(), limiter.try_acquire(second_pod).is_none()), (8, true));
    }
}
