//! The Pod-wide `/dev/shm` tmpfs, which is shared by containers and survives their restarts.
//!
//! It is mounted in the sandbox's directory only if the spec asks for it. Most Pods use a
//! per-container tmpfs, which is cheaper to tear down.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::{Error, SandboxSpec, error::Context as _, host::confinement::SHARED_MEMORY, mounts};

/// The mount point's name in the sandbox's directory.
const NAME: &str = "shared-memory";

/// Returns the mount point, or `None` if containers use a private `/dev/shm` or the host's.
pub fn mount_point(sandbox: &Path, spec: &SandboxSpec) -> Option<PathBuf> {
    (spec.share_memory && !spec.host_ipc).then(|| sandbox.join(NAME))
}

/// Mounts the tmpfs if the sandbox needs one.
pub fn create(sandbox: &Path, spec: &SandboxSpec) -> Result<(), Error> {
    let Some(mount_point) = mount_point(sandbox, spec) else { return Ok(()) };
    let step = || format!("mount {}", mount_point.display());
    let (_, kind, flags, options) = SHARED_MEMORY;
    fs::create_dir(&mount_point).context(step)?;
    mounts::mount_filesystem(kind, &mount_point, flags, options).context(step)
}

/// Unmounts the tmpfs, if any. Its contents are freed when the last container exits.
///
/// # Errors
///
/// See [`remove_mount`].
pub fn release(sandbox: &Path) -> Result<(), Error> {
    remove_mount(&sandbox.join(NAME))
}

/// Detaches the mount at `mount_point` and removes the directory. Idempotent.
pub fn remove_mount(mount_point: &Path) -> Result<(), Error> {
    mounts::detach(mount_point).context(|| format!("unmount {}", mount_point.display()))?;
    match fs::remove_dir(mount_point) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).context(|| format!("delete {}", mount_point.display()))
        }
        _ => Ok(()),
    }
}
