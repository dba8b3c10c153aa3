//! Runs a container in its Pod's user namespace (`hostUsers: false`).
//!
//! The root filesystem is assembled with the host's privileges, and the namespace is entered last.
//! Layers and volumes are idmapped, so files on disk have the owners that the container sees.

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::fs::chown,
    },
    path::Path,
};

use nix::{
    fcntl::AtFlags,
    sched::{CloneFlags, setns},
    sys::prctl,
    unistd::{self, Gid, Uid},
};
use rustix::{fs::FileType, thread};

use super::{rootfs::Rootfs, stdio::InstalledStdio};
use crate::{
    Error,
    error::Context as _,
    linux::{containers::overlay, sandbox::namespaces::USER, state::records::StartIntent},
    sys::mount,
};

/// An open user namespace of a Pod.
pub struct UserNamespace {
    file: File,
    /// The host ID of its root user and group.
    first_host_id: u32,
}

impl UserNamespace {
    /// Opens the Pod's user namespace, if it has one.
    pub(super) fn open(intent: &StartIntent) -> Result<Option<Self>, Error> {
        if !intent.sandbox.spec.own_users {
            return Ok(None);
        }
        let pin = intent.namespaces.iter().find(|(kind, _)| kind == USER);
        let ((_, path), first_host_id) = pin
            .zip(intent.sandbox.first_host_id)
            .ok_or_else(|| Error::Failed("the Pod's user namespace is not recorded".into()))?;
        let file = File::open(path).context(|| format!("open namespace {}", path.display()))?;
        Ok(Some(UserNamespace { file, first_host_id }))
    }

    /// Maps the IDs of the mounts in `root`, and hands the writable layer to the Pod's root user.
    /// Must run in a private copy of the host's mount namespace, since it mounts over the layers.
    pub(super) fn map_rootfs(&self, intent: &StartIntent, root: &Rootfs) -> Result<(), Error> {
        let layers: BTreeSet<_> = intent.spec.layers.iter().chain([&intent.base]).collect();
        for layer in layers {
            let step = || format!("mount image layer {}", layer.display());
            let tree = mount::open_private_tree(layer).context(step)?;
            self.map_mount(&tree, layer)?;
            mount::attach(tree.as_fd(), layer).context(step)?;
        }
        // The scratch cannot be idmapped, because the shim has a file in it open for writing.
        for (name, target) in &root.scratch.files {
            let (scratch, id) = (Some(root.scratch.tree.as_raw_fd()), self.first_host_id);
            unistd::fchownat(scratch, name, Some(id.into()), Some(id.into()), AtFlags::empty())
                .context(|| format!("chown {target}"))?;
        }
        for volume in root.volumes.iter().chain(&root.etc) {
            self.map_mount(&volume.tree, Path::new(&volume.target))?;
        }
        for (target, tree) in &root.shared {
            self.map_mount(tree, Path::new(target))?;
        }
        let (upper, id) = (intent.root.join(overlay::UPPER), Some(self.first_host_id));
        chown(&upper, id, id).context(|| format!("chown {}", upper.display()))
    }

    fn map_mount(&self, tree: &OwnedFd, name: &Path) -> Result<(), Error> {
        let step = || {
            format!(
                "map the IDs of {} (hostUsers: false needs a filesystem with idmapped mounts)",
                name.display()
            )
        };
        let kind = FileType::from_raw_mode(rustix::fs::fstat(tree).context(step)?.st_mode);
        if matches!(kind, FileType::CharacterDevice | FileType::BlockDevice) {
            // The host's devices keep their owners.
            return Ok(());
        }
        let map = |recursive| mount::set_id_mapping(tree.as_fd(), self.file.as_fd(), recursive);
        // If a submount lacks support, the files of submounts appear to belong to nobody.
        map(true).or_else(|_| map(false)).context(step)
    }

    /// Makes the Pod's root user the owner of the files that this process creates from now on.
    pub(super) fn set_file_owner(&self) -> Result<(), Error> {
        let step = || "switch to the Pod's filesystem IDs".into();
        let capabilities = thread::capabilities(None).context(step)?;
        unistd::setfsgid(self.first_host_id.into());
        unistd::setfsuid(self.first_host_id.into());
        // The change reset both of these.
        prctl::set_dumpable(false).context(step)?;
        thread::set_capabilities(None, capabilities).context(step)
    }

    /// Gives up all privileges on the host and becomes root in the namespace.
    pub(super) fn enter(&self, streams: &InstalledStdio) -> Result<(), Error> {
        let step = || "join the Pod's user namespace".into();
        streams.chown(self.first_host_id, Some(self.first_host_id)).context(step)?;
        setns(&self.file, CloneFlags::CLONE_NEWUSER).context(step)?;
        become_root().context(step)
    }
}

/// Replaces the host's IDs with those of root in the user namespace that was just entered.
pub(crate) fn become_root() -> io::Result<()> {
    let (uid, gid) = (Uid::from_raw(0), Gid::from_raw(0));
    unistd::setgroups(&[])?;
    unistd::setresgid(gid, gid, gid)?;
    unistd::setresuid(uid, uid, uid)?;
    Ok(prctl::set_dumpable(false)?)
}
