//! Derives directories, cgroup paths and interface names from a runtime root.
//!
//! Names are stable across restarts. IDs are validated to prevent path traversal.

use std::path::{Path, PathBuf};

use super::identity::RootIdentity;
use crate::Error;

/// Letters that mark a veth's naming scheme.
const BY_ADDRESS: char = 'v';
const BY_NAMESPACE: char = 'n';
/// Maximum ID length, leaving space for a suffix in a file name.
const MAX_ID_BYTES: usize = 230;
/// The subdirectory of a sandbox that holds its containers.
pub const CONTAINERS: &str = "containers";
/// The top-level cgroup of all piecework servers on the host.
pub const CGROUP_TOP: &str = "/piecework";

/// Names derived from one root directory.
#[derive(Debug, Clone)]
pub struct Directories {
    root: PathBuf,
    id: u64,
}

impl Directories {
    /// Reads the names for `root`, which must be canonical. Those of host resources are final once
    /// a runtime has opened it.
    pub fn new(root: PathBuf) -> Self {
        let identity = RootIdentity::read(&root).ok().flatten();
        let id = identity.map_or_else(|| hash_path(&root), |identity| identity.id);
        Directories { root, id }
    }

    /// Returns the runtime root.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the ID that makes this root's names unique on the host.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the tmpfs mount point for state that does not survive a reboot.
    pub fn live(&self) -> PathBuf {
        self.root.join("live")
    }

    /// Returns the directory with a durable file for each container that may have run.
    pub fn intents(&self) -> PathBuf {
        self.root.join("intents")
    }

    /// Returns the directory of container root filesystems.
    pub fn roots(&self) -> PathBuf {
        self.root.join("roots")
    }

    /// Returns the directory of durable CNI attachment records.
    pub fn cni_records(&self) -> PathBuf {
        self.root.join("cni")
    }

    /// Returns the path of a sandbox's CNI record.
    pub fn cni(&self, sandbox: &str) -> PathBuf {
        self.cni_records().join(format!("{sandbox}.json"))
    }

    /// Returns the parent of all sandbox directories.
    pub fn sandboxes(&self) -> PathBuf {
        self.live().join("sandboxes")
    }

    /// Returns the directory where removed sandboxes await cleanup.
    pub fn trash(&self) -> PathBuf {
        self.live().join("trash")
    }

    /// Returns the bottom layer of every container, which holds the standard mount points.
    pub fn base(&self) -> PathBuf {
        self.root.join("base")
    }

    /// Returns an empty directory that every container mounts over in its own mount namespace.
    pub fn mount_point(&self) -> PathBuf {
        self.root.join("mount-point")
    }

    /// Returns a sandbox's directory.
    pub fn sandbox(&self, id: &str) -> Result<PathBuf, Error> {
        Ok(self.sandboxes().join(validate_id(id)?))
    }

    /// Returns the parent of a sandbox's container directories.
    pub fn containers(&self, sandbox: &str) -> Result<PathBuf, Error> {
        Ok(self.sandbox(sandbox)?.join(CONTAINERS))
    }

    /// Returns a container's directory.
    pub fn container(&self, sandbox: &str, id: &str) -> Result<PathBuf, Error> {
        Ok(self.containers(sandbox)?.join(validate_id(id)?))
    }

    /// Returns the parent of this root's sandbox cgroups.
    pub fn cgroup_root(&self) -> String {
        format!("{CGROUP_TOP}/{:016x}", self.id)
    }

    /// Returns the cgroup shared by unprivileged containers. It is a sibling of `cgroup_root`,
    /// because recovery kills unknown cgroups inside that.
    pub fn cgroup_shared(&self) -> String {
        format!("{}.shared", self.cgroup_root())
    }

    /// Returns the cgroup of a sandbox without an account. Its containers' cgroups are children
    /// named after their IDs.
    pub fn cgroup_sandbox(&self, sandbox: &str) -> String {
        format!("{}/{sandbox}", self.cgroup_root())
    }

    /// Returns the bridge's name, within the 15-character limit for interfaces.
    pub fn bridge(&self) -> String {
        format!("pw{:06x}b", self.id & 0xff_ffff)
    }

    /// Returns the bridge's fixed, locally administered unicast MAC address.
    ///
    /// By default a bridge adopts its lowest port address, which changes as Pods come and go. Stale
    /// ARP entries would then cut Pods off from the API server and DNS for ten seconds or more.
    pub fn bridge_address(&self) -> [u8; 6] {
        let id = self.id.to_be_bytes();
        [0x02, b'p', b'w', id[5], id[6], id[7]]
    }

    /// Returns whether `name` is one of this root's host-side veths.
    pub fn is_veth(&self, name: &str) -> bool {
        [BY_ADDRESS, BY_NAMESPACE].iter().any(|kind| name.starts_with(&self.veth_prefix(*kind)))
    }

    fn veth_prefix(&self, kind: char) -> String {
        format!("pw{:06x}{kind}", self.id & 0xff_ffff)
    }

    /// Returns the common prefix of the names from [`Self::namespace_veth`].
    pub fn namespace_veth_prefix(&self) -> String {
        self.veth_prefix(BY_NAMESPACE)
    }

    /// Names the host-side veth of a network namespace. The kernel allocates the lowest free inode
    /// number, so six hex digits are unique.
    pub fn namespace_veth(&self, inode: u64) -> String {
        format!("{}{:06x}", self.veth_prefix(BY_NAMESPACE), inode & 0xff_ffff)
    }

    /// Names the host-side veth of a CNI or CRI sandbox after its unique bridge address.
    pub fn veth(&self, address: std::net::Ipv4Addr) -> String {
        let [_, _, c, d] = address.octets();
        format!("{}{c:02x}{d:02x}", self.veth_prefix(BY_ADDRESS))
    }

    /// Returns the name of the nftables table.
    pub fn nft_table(&self) -> String {
        format!("piecework_{:06x}", self.id & 0xff_ffff)
    }
}

/// Returns `id` if it is safe to use as a path component.
///
/// # Errors
///
/// Fails if it is empty or too long, starts with a dot, or has characters outside `[A-Za-z0-9._-]`.
pub fn validate_id(id: &str) -> Result<&str, Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !id.is_empty()
        && id.len() <= MAX_ID_BYTES
        && !id.starts_with('.')
        && id.bytes().all(is_allowed)
    {
        Ok(id)
    } else {
        Err(Error::Failed(format!("ID {id:?} is not a valid path component")))
    }
}

/// Returns the ID of a root without an identity: its path's 64-bit FNV-1a hash.
fn hash_path(root: &Path) -> u64 {
    root.as_os_str().as_encoded_bytes().iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn ids_are_one_component() {
        for id in ["a", "0b1c-x_y.z"] {
            assert!(validate_id(id).is_ok(), "{id}");
        }
        for id in ["", ".", "..", ".hidden", "a/b", "a b", "ä", &"x".repeat(231)] {
            assert!(validate_id(id).is_err(), "{id}");
        }
    }

    #[test]
    fn names_fit_and_differ() {
        let a = Directories::new("/var/lib/piecework/runtime".into());
        let b = Directories::new("/tmp/other".into());
        assert_ne!(a.id(), b.id());
        assert_ne!(a.bridge(), b.bridge());
        assert!(
            !a.cgroup_shared().starts_with(&format!("{}/", a.cgroup_root())),
            "recovery kills unknown child cgroups"
        );
        let first = a.namespace_veth(0xf000_0000);
        let second = a.namespace_veth(0xf0ff_ffff);
        assert_ne!(first, second);
        for veth in [a.veth(std::net::Ipv4Addr::new(10, 1, 2, 254)), first, second] {
            assert!(veth.len() <= 15 && a.bridge().len() <= 15, "{veth}");
            assert!(a.is_veth(&veth) && !b.is_veth(&veth) && !a.is_veth(&a.bridge()));
        }
        assert_eq!(
            a.container("s", "c").unwrap(),
            Path::new("/var/lib/piecework/runtime/live/sandboxes/s/containers/c")
        );
        assert!(a.container("../s", "c").is_err());
    }
}
