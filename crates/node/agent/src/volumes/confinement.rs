//! Decides which volumes of a team member's Pod are accessed with the member's permissions.
//!
//! Only a volume that no account can reach on the host has its container's IDs on disk, since a
//! container could otherwise leave a set-user-ID file of root's there (ADR 0057).

use std::{os::unix::fs::MetadataExt, path::Path};

use piecework_runtime::{ContainerSpec, Mount, MountOwner};

use crate::resolve::volumes::{HostPathKind, VolumePreparation};

/// Returns whether only root can enter `directory`. Blocking.
pub fn is_private(directory: &Path) -> bool {
    let is_closed = |path: &Path| {
        path.metadata().is_ok_and(|found| found.uid() == 0 && found.mode() & 0o011 == 0)
    };
    directory.canonicalize().is_ok_and(|path| path.ancestors().any(is_closed))
}

/// Returns the volume's path if it needs the member's permissions. Blocking.
pub fn find_host_path(preparation: &VolumePreparation) -> Option<(&Path, HostPathKind)> {
    match preparation {
        // The volume's own mode does not count, because a container can change it.
        VolumePreparation::Shared { path, kind, .. }
            if *kind != HostPathKind::Local && path.parent().is_some_and(is_private) =>
        {
            None
        }
        VolumePreparation::Shared { path, kind, .. }
        | VolumePreparation::HostPath { path, kind } => Some((path.as_path(), *kind)),
        _ => None,
    }
}

/// Marks the mounts whose sources the node has provided. The rest stay the account's. Blocking.
pub fn assign_owners(mounts: &mut [Mount], preparations: &[(String, VolumePreparation)]) {
    for mount in mounts {
        let provided = preparations.iter().find_map(|(_, preparation)| match preparation {
            VolumePreparation::Shared { path, .. } if *path == mount.source => {
                find_host_path(preparation).is_none().then_some(MountOwner::Pod)
            }
            VolumePreparation::HugePages { path, .. } if *path == mount.source => {
                Some(MountOwner::Node)
            }
            _ => None,
        });
        mount.owner =
            if mount.pod_private { MountOwner::Pod } else { provided.unwrap_or_default() };
    }
}

/// Returns the provisioned claims that a container can write to. Call it after [`assign_owners`].
pub fn list_writable_claims(mounts: &[Mount]) -> Vec<&Path> {
    let is_claim = |mount: &&Mount| mount.owner == MountOwner::Pod && !mount.pod_private;
    mounts.iter().filter(is_claim).filter(|it| !it.read_only).map(|it| &*it.source).collect()
}

/// Keeps a command from giving files in a host path to IDs that the member's shell lacks, unless it
/// adds `CHOWN` explicitly. Call it after [`assign_owners`].
pub fn forbid_chown(spec: &mut ContainerSpec) {
    const TAR_OPTIONS: &str = "TAR_OPTIONS";
    let is_writable = |mount: &Mount| mount.owner == MountOwner::Account && !mount.read_only;
    let is_requested = spec.security.add_capabilities.iter().any(|name| name == "CHOWN");
    if !spec.is_command || is_requested || !spec.mounts.iter().any(is_writable) {
        return;
    }
    spec.security.drop_capabilities.push("CHOWN".into());
    // As root, GNU tar would fail to restore the owners.
    if spec.env.iter().all(|(name, _)| name != TAR_OPTIONS) {
        spec.env.push((TAR_OPTIONS.into(), "--no-same-owner".into()));
    }
}
