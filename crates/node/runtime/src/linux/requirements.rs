//! Checks, without side effects, that this process and kernel can run containers.

use crate::{
    Error,
    host::{cgroup::hierarchy, privileges::find_missing_capability},
    kernel_release,
    sys::mount,
};

/// The first kernel with all system calls used here (mount_setattr).
pub const MIN_KERNEL: (u32, u32) = (5, 12);

/// Checks the user, capabilities, kernel version, overlayfs and cgroups.
///
/// # Errors
///
/// Returns [`Error::Unsupported`] with the first requirement that is not met.
pub fn check_privileges() -> Result<(), Error> {
    let unsupported = |text: String| Err(Error::Unsupported(text));
    if !nix::unistd::geteuid().is_root() {
        return unsupported("piecework is neither root nor in a user namespace".into());
    }
    if let Some(name) = find_missing_capability() {
        return unsupported(format!("root lacks {name}"));
    }
    if let Some((major, minor)) = kernel_release::current().filter(|version| *version < MIN_KERNEL)
    {
        let (min_major, min_minor) = MIN_KERNEL;
        return unsupported(format!(
            "Linux {major}.{minor} is too old for containers: {min_major}.{min_minor} or newer is \
             needed"
        ));
    }
    // Opening a context also loads the module, which may not have happened yet on this host.
    if let Err(error) = mount::open_filesystem_context("overlay") {
        return unsupported(format!(
            "the kernel has no overlay filesystem ({error}): run `modprobe overlay` to see why"
        ));
    }
    hierarchy::detect().map(|_| ())
}
