//! One cgroup shared by all unprivileged containers in the v1 hierarchies that have no
//! per-container settings.
//!
//! Creating these cgroups and writing identical device rules for each container costs more than
//! running a short container. Containers that have devices or could modify the shared cgroup get
//! their own.

use parking_lot::Mutex;

use crate::{
    ContainerSpec, Error,
    host::cgroup::{CgroupLayout, hierarchy},
    state::directories::Directories,
};

/// Tracks whether the shared cgroup is initialized.
#[derive(Default)]
pub struct SharedCgroup(Mutex<bool>);

impl SharedCgroup {
    /// Returns the shared cgroup's path, creating it if needed, or `None` if the container needs
    /// its own. Blocking.
    ///
    /// A container that `shares_processes` is excluded because a more privileged sibling could
    /// reach the cgroup through it.
    pub fn ensure(
        &self,
        directories: &Directories,
        layout: &CgroupLayout,
        spec: &ContainerSpec,
        shares_processes: bool,
    ) -> Result<Option<String>, Error> {
        if shares_processes
            || spec.host.is_some()
            || spec.security.may_change_cgroups()
            || !spec.devices.is_empty()
            || !layout.has_shared()
        {
            return Ok(None);
        }
        let path = directories.cgroup_shared();
        let mut ready = self.0.lock();
        // The cgroup is empty on an idle host, so a cleanup tool may have removed it.
        let exists = || layout.shared_directories(&path).all(|directory| directory.exists());
        if !*ready || !exists() {
            // It may already exist from a previous run and have containers in it.
            hierarchy::create_for(layout, &path, |controller| layout.is_shared(controller))?;
            if layout.is_shared("devices") {
                hierarchy::restrict_devices(layout, &path, &[])?;
            }
            hierarchy::disable_release_agent(layout, &path);
            *ready = true;
        }
        Ok(Some(path))
    }

    /// Marks the cgroup as uninitialized before `recovery::close_empty` removes it.
    pub fn reset(&self) {
        *self.0.lock() = false;
    }
}
