//! Makes a write beside the caller's directory fail, instead of vanishing with the container.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use rustix::mount::mount_bind_recursive;

use crate::{
    ContainerSpec, Mount, MountOwner,
    shim::process::user::ResolvedUser,
    sys::mount::{MountRef, set_attributes},
};

/// Makes the parents of [`ContainerSpec::find_caller_directory`] read-only, as far up as they hold
/// nothing but mount points. Programs may need to write to the others, so the runner checks those.
pub fn protect_parents(spec: &ContainerSpec, user: Option<&ResolvedUser>) -> io::Result<()> {
    let Some(directory) = spec.find_caller_directory() else { return Ok(()) };
    // Symbolic links belong to the image, and must not redirect a mount.
    if !fs::canonicalize(directory).is_ok_and(|resolved| resolved == directory) {
        return Ok(());
    }
    let targets = || spec.mounts.iter().map(|mount| Path::new(&mount.target));
    let home = spec.env.iter().find(|(name, _)| name == "HOME").map(|(_, value)| value);
    let home = home.or(user.map(|user| &user.home)).map(Path::new);
    let holds_only_mounts = |parent: &&Path| {
        let leads_to_mount =
            |entry: fs::DirEntry| targets().any(|target| target.starts_with(entry.path()));
        Some(*parent) != home
            && !targets().any(|target| parent.starts_with(target))
            && parent.metadata().is_ok_and(|found| found.mode() & libc::S_ISVTX == 0)
            && parent.read_dir().is_ok_and(|entries| entries.flatten().all(leads_to_mount))
    };
    let Some(top) = directory.ancestors().skip(1).take_while(holds_only_mounts).last() else {
        return Ok(());
    };
    mount_bind_recursive(top, top)?;
    set_attributes(MountRef::Path(top), libc::MOUNT_ATTR_RDONLY, 0, false)
}

/// Returns the mount through which the runner finds files that were moved into the image.
pub fn expose_writable_layer(spec: &ContainerSpec, upper: &Path) -> Option<Mount> {
    spec.find_caller_directory().map(|_| Mount {
        source: upper.to_owned(),
        target: ContainerSpec::WRITABLE_LAYER.into(),
        owner: MountOwner::Node,
        read_only: true,
        no_suid: true,
        no_dev: true,
        no_exec: true,
        ..Mount::default()
    })
}
