//! The nodes of the devices that are allocated to a container.

use std::{
    fs, io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::MetadataExt,
    },
    path::Path,
};

use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Uid};

use crate::{
    DeviceKind, DeviceNode, Error,
    error::Context as _,
    host::{confinement::DeviceRule, rootless},
    shim::lent_nodes::LentNodes,
    state::records::SandboxRecord,
    sys::mount,
};

/// The mode of a node if neither its spec nor the host provides one.
const DEFAULT_MODE: u32 = 0o666;

/// A device node whose missing values have been read from the host.
pub struct ResolvedNode {
    pub spec: DeviceNode,
    pub kind: DeviceKind,
    pub major: u32,
    pub minor: u32,
    pub mode: u32,
    /// The host's node in rootless mode, where `mknod` is unavailable.
    tree: Option<OwnedFd>,
}

impl ResolvedNode {
    /// Completes `spec`. Runs in the host's mount namespace.
    ///
    /// # Errors
    ///
    /// Fails if the host's node is needed, but is missing or has the wrong type.
    pub fn resolve(spec: &DeviceNode) -> Result<Self, Error> {
        let host_path = spec.host_path.as_deref().unwrap_or(Path::new(&spec.path));
        let step = || format!("find device {} on the host", host_path.display());
        let host = fs::metadata(host_path);
        let host_mode = host.as_ref().map_or(DEFAULT_MODE, |host| host.mode());
        let numbers =
            spec.major.filter(|major| *major != 0).map(|major| (major, spec.minor.unwrap_or(0)));
        let (kind, (major, minor)) = match (spec.kind, numbers) {
            (Some(DeviceKind::Fifo), _) => (DeviceKind::Fifo, (0, 0)),
            (Some(kind), Some(numbers)) => (kind, numbers),
            _ => {
                let device = host.context(step)?.rdev();
                let host_numbers = (rustix::fs::major(device), rustix::fs::minor(device));
                (check_kind(host_mode, spec.kind).context(step)?, numbers.unwrap_or(host_numbers))
            }
        };
        let binds = rootless::is_active() && kind != DeviceKind::Fifo;
        let tree = binds.then(|| mount::open_private_tree(host_path)).transpose().context(step)?;
        let mode = spec.file_mode.unwrap_or(host_mode) & 0o777;
        Ok(ResolvedNode { spec: spec.clone(), kind, major, minor, mode, tree })
    }

    /// Returns the cgroup rule that grants access, or `None` if there is nothing to grant.
    pub fn build_rule(&self) -> Option<DeviceRule> {
        let kind = match self.kind {
            DeviceKind::Char => 'c',
            DeviceKind::Block => 'b',
            DeviceKind::Fifo => return None,
        };
        let access = match self.spec.permissions.as_deref() {
            Some("none") => return None,
            None | Some("") => "rwm",
            Some(access) => access,
        };
        let major = Some(self.major);
        let minor = Some(self.minor);
        Some(DeviceRule { kind, major, minor, access: access.into() })
    }

    /// Creates the node, replacing any file at its path. Runs inside the container's root.
    ///
    /// `user` is the container's UID and GID. With an account, the node belongs to that instead.
    pub fn create(
        &self,
        user: (u32, u32),
        sandbox: &SandboxRecord,
        lent: Option<&LentNodes>,
    ) -> Result<(), Error> {
        if let Some(tree) = &self.tree {
            return super::attach_at(tree.as_fd(), &self.spec.path, false, false, None);
        }
        let first_host_id = sandbox.first_host_id.unwrap_or(0);
        let uid = self.spec.uid.unwrap_or(user.0).saturating_add(first_host_id);
        let gid = self.spec.gid.unwrap_or(user.1).saturating_add(first_host_id);
        let account = sandbox.spec.account.as_ref();
        let (uid, gid) = account.map_or((uid, gid), |account| (account.uid, account.gid));
        self.make_node(Path::new(&self.spec.path), Uid::from_raw(uid), Gid::from_raw(gid), lent)
            .context(|| format!("create device {}", self.spec.path))
    }

    /// Creates the node at `path`, replacing any file there.
    pub(in crate::shim) fn make_node(
        &self,
        path: &Path,
        uid: Uid,
        gid: Gid,
        lent: Option<&LentNodes>,
    ) -> io::Result<()> {
        let (parent, name) =
            path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let parent = super::create_directory(parent)?;
        match rustix::fs::unlinkat(&parent, name, AtFlags::empty()) {
            Err(rustix::io::Errno::NOENT) => {}
            result => result?,
        }
        let kind = match self.kind {
            DeviceKind::Char => FileType::CharacterDevice,
            DeviceKind::Block => FileType::BlockDevice,
            DeviceKind::Fifo => FileType::Fifo,
        };
        let device = rustix::fs::makedev(self.major, self.minor);
        let umask = rustix::process::umask(Mode::empty());
        let made = rustix::fs::mknodat(&parent, name, kind, Mode::from_raw_mode(self.mode), device);
        rustix::process::umask(umask);
        made?;
        if let Some(lent) = lent {
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            lent.add(&rustix::fs::openat(&parent, name, flags, Mode::empty())?)?;
        }
        Ok(rustix::fs::chownat(&parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

/// Returns the kind of a file with this `mode`, which must agree with the `expected` one.
fn check_kind(mode: u32, expected: Option<DeviceKind>) -> io::Result<DeviceKind> {
    let kind = match FileType::from_raw_mode(mode) {
        FileType::CharacterDevice => DeviceKind::Char,
        FileType::BlockDevice => DeviceKind::Block,
        FileType::Fifo => DeviceKind::Fifo,
        _ => return Err(io::Error::other("not a device node")),
    };
    if expected.is_some_and(|expected| expected != kind) {
        return Err(io::Error::other("its type differs from the CDI spec; regenerate the spec"));
    }
    Ok(kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_rules_from_the_spec_and_the_host() {
        let node = |path: &str| DeviceNode { path: path.into(), ..DeviceNode::default() };
        let null = node("/dev/null");
        let block = Some(DeviceKind::Block);
        for (spec, expected) in [
            (null.clone(), "c 1:3 rwm"),
            (DeviceNode { host_path: Some("/dev/zero".into()), ..null.clone() }, "c 1:5 rwm"),
            (DeviceNode { permissions: Some("r".into()), ..null.clone() }, "c 1:3 r"),
            (DeviceNode { permissions: Some("none".into()), ..null.clone() }, "no rule"),
            (DeviceNode { kind: block, major: Some(240), ..node("/missing") }, "b 240:0 rwm"),
            (DeviceNode { kind: Some(DeviceKind::Fifo), ..node("/missing") }, "no rule"),
            (DeviceNode { kind: block, ..null }, "regenerate the spec"),
            (node("/missing"), "(os error 2)"),
            (node("/dev"), "not a device node"),
        ] {
            let outcome = match ResolvedNode::resolve(&spec) {
                Ok(node) => node.build_rule().map_or("no rule".into(), |rule| rule.to_string()),
                Err(error) => error.to_string(),
            };
            assert!(outcome.ends_with(expected), "{spec:?}: {outcome}");
        }
    }
}
