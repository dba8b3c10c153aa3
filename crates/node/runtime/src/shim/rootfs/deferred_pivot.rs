//! Postpones `pivot_root` until a container's hooks have run (ADR 0048).
//!
//! The root filesystem is assembled in a chroot, where paths resolve as they do after a pivot. The
//! process then returns to the host's root, which has the hook programs.

use std::{
    env,
    fs::{self, File},
    io,
    path::Path,
};

use rustix::process::{chroot, fchdir};

use crate::{Error, error::Context as _, sys::mount};

/// A chroot into a container's root filesystem.
pub struct DeferredPivot<'a> {
    host_root: File,
    root: &'a Path,
}

impl<'a> DeferredPivot<'a> {
    /// Moves the mount at `mounted` to `root` and enters it. Must run in a private copy of the
    /// host's mount namespace.
    pub fn begin(mounted: &Path, root: &'a Path) -> io::Result<Self> {
        let host_root = File::open("/")?;
        fs::create_dir_all(root)?;
        rustix::mount::mount_move(mounted, root)?;
        env::set_current_dir(root)?;
        chroot(".")?;
        Ok(DeferredPivot { host_root, root })
    }

    /// Leaves the chroot, calls `run_hooks` and pivots.
    pub fn finish(self, run_hooks: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        fchdir(self.host_root)
            .and_then(|()| chroot("."))
            .context(|| "return to the host's root".into())?;
        run_hooks()?;
        mount::pivot_root(self.root).context(|| "pivot into the rootfs".into())
    }
}
