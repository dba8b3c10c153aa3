//! Makes a container's files belong to the IDs of its user namespace.

use std::{
    os::{fd::AsFd, unix::fs::chown},
    path::Path,
};

use nix::{fcntl::AtFlags, unistd};

use super::Rootfs;
use crate::{
    Error,
    error::Context as _,
    shim::user_namespace::UserNamespace,
    state::{overlay, records::StartIntent},
    sys::mount,
};

/// Maps the IDs of the mounts in `root`, and hands the writable layer to the Pod's root user.
/// Must run in a private copy of the host's mount namespace, since it mounts over the layers.
pub fn map_rootfs(users: &UserNamespace, intent: &StartIntent, root: &Rootfs) -> Result<(), Error> {
    for layer in intent.spec.list_all_layers().iter().chain([&intent.base]) {
        let step = || format!("mount image layer {}", layer.display());
        let tree = mount::open_private_tree(layer).context(step)?;
        users.map_mount(&tree, layer)?;
        mount::attach(tree.as_fd(), layer).context(step)?;
    }
    let uid = users.uids.root();
    let gid = users.gids.root();
    // The scratch cannot be idmapped, because the shim has a file in it open for writing.
    for (name, target) in &root.scratch.files {
        let scratch = &root.scratch.tree;
        unistd::fchownat(scratch, name, Some(uid.into()), Some(gid.into()), AtFlags::empty())
            .context(|| format!("chown {target}"))?;
    }
    for volume in root.volumes.iter().chain(&root.etc).filter(|volume| volume.maps_ids) {
        users.map_mount(&volume.tree, Path::new(&volume.target))?;
    }
    for (target, tree) in &root.shared {
        // The host's `/dev/shm` would give the container the files of the host's root.
        if !intent.sandbox.spec.host_ipc {
            users.map_mount(tree, Path::new(target))?;
        }
    }
    let upper = intent.root.join(overlay::UPPER);
    chown(&upper, Some(uid), Some(gid)).context(|| format!("chown {}", upper.display()))
}
