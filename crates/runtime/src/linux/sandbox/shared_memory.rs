//! `/dev/shm` of a Pod: one filesystem in memory that all its containers have, and that a restarted one finds as it left it.
//!
//! In: the sandbox's directory and specification. Out: a mount below that directory, which shims copy into containers.
//! Never: one for a Pod that does not ask for it. A container's own costs nothing to let go of, and that is enough for most Pods.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    mount::{MntFlags, mount, umount2},
};

use crate::{Error, SandboxSpec, error::Context as _, shim::confinement::SHARED_MEMORY};

/// In the sandbox's directory.
const NAME: &str = "shared-memory";

/// Where it is. `None`: each container has its own, or all have the machine's.
pub fn place(sandbox: &Path, spec: &SandboxSpec) -> Option<PathBuf> {
    (spec.share_memory && !spec.host_ipc).then(|| sandbox.join(NAME))
}

/// Makes it, if there is to be one.
pub fn make(sandbox: &Path, spec: &SandboxSpec) -> Result<(), Error> {
    let Some(place) = place(sandbox, spec) else { return Ok(()) };
    let step = || format!("mount {}", place.display());
    let (_, kind, flags, options) = SHARED_MEMORY;
    fs::create_dir(&place).context(step)?;
    mount(Some(kind), &place, Some(kind), flags, Some(options)).context(step)
}

/// Lets go of it, if there is one; what is in it goes with the last container that has it.
pub fn release(sandbox: &Path) -> Result<(), Error> {
    remove_mount(&sandbox.join(NAME))
}

/// Detaches the mount at `place` and removes the directory. Idempotent.
pub fn remove_mount(place: &Path) -> Result<(), Error> {
    match umount2(place, MntFlags::MNT_DETACH) {
        // EINVAL: no mount, as after half a set-up.
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
        Err(error) => return Err(error).context(|| format!("unmount {}", place.display())),
    }
    match fs::remove_dir(place) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context(|| format!("delete {}", place.display())),
        _ => Ok(()),
    }
}
