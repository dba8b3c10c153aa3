//! Assigns devices to Pods exclusively.

use std::{collections::BTreeMap, fs::TryLockError, io};

use piecework_cdi::{Device, DeviceId, Inventory};

use super::locks::DeviceLocks;
use crate::pod::devices::{Allocation, DeviceCounts};

/// The reason that a container cannot have its devices. The start is retried.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error("waiting for {requested} {resource}: the node has {total}, of which {free} are free")]
    Unavailable { resource: String, requested: usize, total: usize, free: usize },
    #[error("waiting for {0}: in use by another piecework process with the same data directory")]
    HeldByOtherAgent(String),
    #[error("waiting for another piecework process to finish allocating devices")]
    Contended,
    #[error("device {0} is no longer in a CDI spec; restore the spec or delete the Pod")]
    Vanished(String),
    #[error(
        "a piecework server allocates {0} on this host; queue for it with `piecework run --attach` \
         or `piecework submit`"
    )]
    OfferedByServer(String),
    #[error(
        "a container needs a CDI spec that names every GPU in CUDA_VISIBLE_DEVICES or \
         ROCR_VISIBLE_DEVICES; generate one and check --cdi-spec-dir, or use --host"
    )]
    NoSpec,
    #[error("failed to record the device allocation: {0}")]
    Record(String),
}

/// The node's devices and the Pods that hold them.
#[derive(Default)]
pub struct Allocator {
    pub inventory: Inventory,
    /// Keyed by Pod UID. May name devices that have left the inventory.
    pub allocations: BTreeMap<String, Allocation>,
    /// `None` if no other agent can use these devices.
    pub locks: Option<DeviceLocks>,
}

impl Allocator {
    /// Allocates all of the requested devices or none, preferring those that are least often in
    /// `failed`. Idempotent.
    pub fn allocate(
        &mut self,
        uid: &str,
        requests: &DeviceCounts,
        failed: &[String],
    ) -> Result<Allocation, DeviceError> {
        if let Some(allocation) = self.allocations.get(uid)
            && requests.keys().all(|resource| allocation.contains_key(resource))
        {
            return Ok(allocation.clone());
        }
        let _unpaused = piecework_fs::pause::defer();
        let (_guard, foreign) = match &self.locks {
            None => (None, Vec::new()),
            Some(locks) => {
                let guard = locks.open_directory().map_err(|error| describe(locks, &error))?;
                guard.try_lock().map_err(|error| match error {
                    TryLockError::WouldBlock => DeviceError::Contended,
                    TryLockError::Error(error) => describe(locks, &error),
                })?;
                (Some(guard), locks.list_foreign().map_err(|error| describe(locks, &error))?)
            }
        };
        let allocation = self.choose(uid, requests, &foreign, failed)?;
        if let Some(locks) = &mut self.locks {
            locks.hold(uid, &allocation).map_err(|error| describe(locks, &error))?;
        }
        self.allocations.insert(uid.to_owned(), allocation.clone());
        Ok(allocation)
    }

    /// Returns whether the Pod would get a `failed` device only because others are in use.
    pub fn lacks_alternatives(
        &self,
        uid: &str,
        requests: &DeviceCounts,
        failed: &[String],
    ) -> bool {
        let is_good = |device: &&Device| device.is_offered && !failed.contains(&device.id.name);
        requests.iter().any(|(resource, &requested)| {
            let total = self.inventory.devices(resource).iter().filter(is_good).count();
            self.list_available(uid, resource).filter(is_good).count() < requested.min(total)
        })
    }

    /// Takes over an allocation of the previous agent process. Blocks while another agent
    /// allocates.
    pub fn restore(&mut self, uid: &str, allocation: &Allocation) -> io::Result<()> {
        self.allocations.insert(uid.to_owned(), allocation.clone());
        let Some(locks) = &mut self.locks else { return Ok(()) };
        let guard = locks.open_directory()?;
        guard.lock()?;
        locks.hold(uid, allocation)
    }

    /// Frees a Pod's devices, and returns whether it had any.
    pub fn release(&mut self, uid: &str) -> bool {
        if let Some(locks) = &mut self.locks {
            locks.release(uid);
        }
        self.allocations.remove(uid).is_some()
    }

    /// Completes the Pod's allocation, avoiding the `foreign` devices of other agents.
    fn choose(
        &self,
        uid: &str,
        requests: &DeviceCounts,
        foreign: &[DeviceId],
        failed: &[String],
    ) -> Result<Allocation, DeviceError> {
        let mut allocation = self.allocations.get(uid).cloned().unwrap_or_default();
        for (resource, &requested) in requests {
            if allocation.contains_key(resource) {
                continue;
            }
            let free = self.list_available(uid, resource).filter(|device| device.is_offered);
            let mut chosen: Vec<_> = free.map(|device| device.id.clone()).collect();
            if chosen.len() < requested {
                return Err(DeviceError::Unavailable {
                    resource: resource.clone(),
                    requested,
                    total: self.inventory.devices(resource).len(),
                    free: chosen.len(),
                });
            }
            chosen.retain(|id| !foreign.iter().any(|held| held.overlaps(id)));
            if chosen.len() < requested {
                return Err(DeviceError::HeldByOtherAgent(resource.clone()));
            }
            chosen.sort_by_key(|id| failed.iter().filter(|name| **name == id.name).count());
            chosen.truncate(requested);
            allocation.insert(resource.clone(), chosen);
        }
        Ok(allocation)
    }

    /// Finds the current definition of an allocated device. A regenerated spec may have changed
    /// either its name or its nodes.
    pub fn find(&self, uid: &str, resource: &str, id: &DeviceId) -> Result<&Device, DeviceError> {
        let mut devices = self.inventory.devices(resource).iter();
        devices
            .find(|device| !id.nodes.is_empty() && device.id.nodes == id.nodes)
            .or_else(|| self.list_available(uid, resource).find(|device| device.id.name == id.name))
            .ok_or_else(|| DeviceError::Vanished(id.name.clone()))
    }

    /// Returns the devices that no other Pod holds, under any name or kind.
    fn list_available<'a>(&'a self, uid: &str, resource: &str) -> impl Iterator<Item = &'a Device> {
        self.inventory.devices(resource).iter().filter(move |device| {
            let others = self.allocations.iter().filter(|(holder, _)| holder.as_str() != uid);
            !others.flat_map(|(_, held)| held.values().flatten()).any(|id| id.overlaps(&device.id))
        })
    }
}

fn describe(locks: &DeviceLocks, error: &io::Error) -> DeviceError {
    DeviceError::Record(format!("{}: {error}", locks.directory().display()))
}
