//! Tests the built-in runtime's requirements one at a time, for diagnostics.

use std::{fs, os::fd::AsRawFd, path::Path};

use rustix::mount::{MountFlags, UnmountFlags, unmount};

pub use super::{
    network::{
        probe::{AllowedTraffic, try_firewall, try_nftables},
        set_up_loopback,
    },
    requirements::MIN_KERNEL,
};
use crate::{
    Error,
    error::Context as _,
    host::{
        cgroup::{self, CgroupLayout, hierarchy},
        rootless,
    },
    mounts, sys,
};
pub use crate::{
    host::{privileges::find_missing_capability, programs::search_path},
    kernel_release::parse as parse_kernel_release,
};

/// The cgroups that containers of the current user would get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CgroupSupport {
    pub is_v2: bool,
    /// Whether cgroups can be created.
    pub is_writable: bool,
    /// The controllers that limits need, but that are unavailable.
    pub missing_controllers: Vec<&'static str>,
}

/// Returns `None` if no cgroup filesystem is mounted. Needs no privileges.
pub fn inspect_cgroups() -> Option<CgroupSupport> {
    let mut layout = cgroup::parse_layout(&mounts::read_mountinfo().ok()?)?;
    let is_v2 = matches!(layout, CgroupLayout::V2 { .. });
    if crate::host::features::require_root("cgroups").is_err() {
        layout = hierarchy::restrict_to_delegated(layout);
    }
    let is_available = |name: &str| match &layout {
        CgroupLayout::Absent => false,
        CgroupLayout::V1 { controllers } => controllers.contains_key(name),
        CgroupLayout::V2 { root } => fs::read_to_string(root.join("cgroup.controllers"))
            .is_ok_and(|list| list.split_whitespace().any(|listed| listed == name)),
    };
    let needed = cgroup::V2_CONTROLLERS.split(' ').map(|name| name.trim_start_matches('+'));
    let is_writable = (needed.clone().filter_map(|name| layout.directory(name, "/")))
        .any(|root| rustix::fs::access(&root, rustix::fs::Access::WRITE_OK).is_ok());
    let missing_controllers = needed.filter(|name| !is_available(name)).collect();
    Some(CgroupSupport { is_v2, is_writable, missing_controllers })
}

/// Returns whether the kernel has overlayfs, loading its module if necessary.
pub fn has_overlayfs() -> bool {
    sys::mount::open_filesystem_context("overlay").is_ok()
}

/// Mounts an overlay with all layers in `directory`, deletes an entry of its lower layer, and
/// unmounts it. The caller removes the layers.
///
/// # Errors
///
/// Fails if the filesystem cannot hold a container's writable layer.
pub fn try_overlay(directory: &Path) -> Result<(), Error> {
    let step = || "create test layers".into();
    for name in ["lower/directory", "upper", "work", "merged"] {
        fs::create_dir_all(directory.join(name)).context(step)?;
    }
    // The real path may contain the separators of mount options.
    let handle = fs::File::open(directory).context(step)?;
    let base = format!("/proc/self/fd/{}", handle.as_raw_fd());
    // Without `volatile`, unmounting would sync the whole filesystem.
    let options = format!(
        "lowerdir={base}/lower,upperdir={base}/upper,workdir={base}/work,volatile{}",
        rootless::overlay_option()
    );
    let merged = directory.join("merged");
    mounts::mount_filesystem("overlay", &merged, MountFlags::empty(), &options)
        .context(|| "mount an overlay".into())?;
    let written = fs::remove_dir(merged.join("directory"));
    unmount(&merged, UnmountFlags::empty()).context(|| "unmount an overlay".into())?;
    written.context(|| "write to an overlay".into())
}
