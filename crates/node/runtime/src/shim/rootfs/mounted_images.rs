//! Mounts the images of a Pod's `image` volumes as read-only overlays.
//!
//! They exist only in the container's mount namespace, so nothing is left to clean up, and they
//! use the same idmapped layers as its root.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    env, fs, io,
    os::{
        fd::AsFd,
        unix::fs::{PermissionsExt, chown, symlink},
    },
    path::{Path, PathBuf},
};

use rustix::mount::MountFlags;

use super::{
    bind_mounts::{BindMount, check_proc_mount},
    sub_path,
};
use crate::{
    Error, Mount, error::Context as _, host::rootless, mounts::mount_filesystem,
    shim::user_namespace::UserNamespace, sys::mount::open_tree,
};

/// An empty layer that gives the volume's root its mode and owner.
const TOP: &str = "top";
/// The overlay's mount point.
const MERGED: &str = "merged";
/// Stands in for the layers of an empty image, since a read-only overlay needs two.
const EMPTY: &str = "empty";

/// Opens those of `mounts` that have layers. The working directory must be the attached scratch.
///
/// # Errors
///
/// Fails if an overlay cannot be mounted, or a `subPath` is not in its image.
pub fn open_all(mounts: &[Mount], users: Option<&UserNamespace>) -> Result<Vec<BindMount>, Error> {
    let mut opened = Vec::new();
    let mut roots: BTreeMap<&[PathBuf], PathBuf> = BTreeMap::new();
    for (index, mount) in mounts.iter().enumerate() {
        let Some(layers) = &mount.layers else { continue };
        check_proc_mount(&mount.target)?;
        let step = || format!("mount an image at {}", mount.target);
        let root = match roots.entry(layers.as_slice()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let name = PathBuf::from(format!("i{index}"));
                entry.insert(merge_layers(&name, layers, users).context(step)?)
            }
        };
        let part = mount.sub_path.as_deref().unwrap_or(".");
        let source = match sub_path::open(root, part) {
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
                return Err(Error::Failed(format!("{}: it has no subPath {part:?}", step())));
            }
            result => fs::File::from(result.context(step)?),
        };
        opened.push(BindMount {
            tree: open_tree(Some(source.as_fd()), Path::new(""), true).context(step)?,
            target: mount.target.clone(),
            is_directory: source.metadata().context(step)?.is_dir(),
            maps_ids: false,
        });
    }
    Ok(opened)
}

/// Mounts `layers` in the new subdirectory `name`, and returns the mount point.
fn merge_layers(
    name: &Path,
    layers: &[PathBuf],
    users: Option<&UserNamespace>,
) -> io::Result<PathBuf> {
    fs::create_dir(name)?;
    // Short relative links keep the options within a page and free of separators.
    env::set_current_dir(name)?;
    [TOP, MERGED, EMPTY].into_iter().try_for_each(fs::create_dir)?;
    fs::set_permissions(TOP, fs::Permissions::from_mode(0o755))?;
    if let Some(users) = users {
        chown(TOP, Some(users.uids.root()), Some(users.gids.root()))?;
    }
    let mut links = Vec::new();
    for (index, layer) in layers.iter().enumerate().rev() {
        symlink(layer, index.to_string())?;
        links.push(index.to_string());
    }
    let lower = if links.is_empty() { EMPTY.to_owned() } else { links.join(":") };
    let options = format!("lowerdir={TOP}:{lower}{}", rootless::overlay_option());
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    mount_filesystem("overlay", MERGED, flags, &options)?;
    env::set_current_dir("..")?;
    Ok(name.join(MERGED))
}
