//! Places for what Pods ask of the agent over the network, of which one Pod can have only some.
//!
//! In: the address of a peer. Out: a place, or none. Never: waits; lets one Pod take the others' places.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use piecework_runtime::forwarding::AddressRange;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub struct Places {
    all: Arc<Semaphore>,
    of_a_pod: usize,
    range: AddressRange,
    /// Of Pods that have any.
    pods: HashMap<IpAddr, Arc<Semaphore>>,
}

/// Free again when it is dropped.
pub struct Place {
    _of_all: OwnedSemaphorePermit,
    _of_pod: Option<OwnedSemaphorePermit>,
}

impl Places {
    /// `range`: where Pods are. Other peers are this machine itself, whose many programs have one address: it may have all.
    pub fn new(all: usize, of_a_pod: usize, range: AddressRange) -> Self {
        Places { all: Arc::new(Semaphore::new(all)), of_a_pod, range, pods: HashMap::new() }
    }

    pub fn take(&mut self, peer: IpAddr) -> Option<Place> {
        self.pods.retain(|_, places| places.available_permits() < self.of_a_pod);
        let of_pod = match peer {
            IpAddr::V4(address) if self.range.contains(address) => {
                let places = self.pods.entry(peer).or_insert_with(|| Arc::new(Semaphore::new(self.of_a_pod)));
                Some(Arc::clone(places).try_acquire_owned().ok()?)
            }
            _ => None,
        };
        Some(Place { _of_all: Arc::clone(&self.all).try_acquire_owned().ok()?, _of_pod: of_pod })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn one_pod_leaves_places_for_the_others() {
        let [one, other, machine]: [IpAddr; 3] = ["10.4.8.2", "10.4.8.3", "127.0.0.1"].map(|text| text.parse().unwrap());
        let mut places = Places::new(8, 3, "10.4.8.0/22".parse().unwrap());
        let held: Vec<Place> = std::iter::from_fn(|| places.take(one)).collect();
        assert_eq!(held.len(), 3);
        assert!(places.take(other).is_some() && places.take(machine).is_some());
        drop(held);
        assert!(places.take(one).is_some());
        let all: Vec<Place> = std::iter::from_fn(|| places.take(machine)).collect();
        assert_eq!((all.len(), places.take(other).is_none()), (8, true));
    }
}
