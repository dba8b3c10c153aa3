//! One cgroup for all ordinary containers of a runtime, for the v1 trees in which theirs would not differ: making one for each, and
//! writing the same rules for devices to it, cost more than a short container's own work.
//!
//! In: the layout, a container's rights. Out: the cgroup that it enters there instead of its own.
//! Never: for a container that could change it, and with it what all the others may do.

use std::sync::{Mutex, PoisonError};

use super::{Layout, hierarchy};
use crate::{Error, Security, linux::state::directories::Directories};

/// Whether it is ready.
#[derive(Default)]
pub struct SharedCgroup(Mutex<bool>);

impl SharedCgroup {
    /// Its path; `None`: the container has its own in every tree. `shares_processes`: with others of its Pod, who may have more rights and
    /// come to whatever it can reach. Blocks.
    pub fn path(
        &self,
        directories: &Directories,
        layout: &Layout,
        security: &Security,
        shares_processes: bool,
    ) -> Result<Option<String>, Error> {
        if shares_processes || security.may_change_cgroups() || !layout.has_shared() {
            return Ok(None);
        }
        let path = directories.cgroup_shared();
        let mut ready = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Empty as it is on an idle machine, anybody may have tidied it away.
        let is_there = || layout.directories_shared(&path).all(|directory| directory.exists());
        if !*ready || !is_there() {
            // An earlier process may have left it, with containers in it.
            hierarchy::create_for(layout, &path, |controller| layout.is_shared(controller))?;
            if layout.is_shared("devices") {
                hierarchy::restrict_devices(layout, &path)?;
            }
            hierarchy::end_quietly(layout, &path);
            *ready = true;
        }
        Ok(Some(path))
    }

    /// It is about to go (`recovery::close_empty`).
    pub fn forget(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = false;
    }
}
