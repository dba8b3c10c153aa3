//! Where everything is: directories, cgroup paths and interface names of one runtime root.
//!
//! In: the root directory. Out: paths and names, the same after every restart. Pure except for one canonicalization.
//! Never: lets an id leave its directory.

use std::path::{Path, PathBuf};

use crate::Error;

/// Which interfaces are named by what. Earlier versions delete those with the letter of addresses that belong to no address they know.
const BY_ADDRESS: char = 'v';
const BY_NAMESPACE: char = 'n';
/// Longest id: it becomes a file name with a suffix.
const MAX_ID_BYTES: usize = 230;
/// Below a sandbox's directory.
pub const CONTAINERS: &str = "containers";
/// Above all cgroups of all piecework servers on this machine.
pub const CGROUP_TOP: &str = "/piecework";

/// Names derived from one root directory.
#[derive(Debug, Clone)]
pub struct Directories {
    root: PathBuf,
    hash: u64,
}

impl Directories {
    /// `root` exists and is canonical.
    pub fn new(root: PathBuf) -> Self {
        let hash = fnv(root.as_os_str().as_encoded_bytes());
        Directories { root, hash }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Distinguishes this root's names on the machine.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// What means nothing after a reboot.
    pub fn live(&self) -> PathBuf {
        self.root.join("live")
    }

    /// One durable file for each container that may have run.
    pub fn intents(&self) -> PathBuf {
        self.root.join("intents")
    }

    /// What containers write to their root filesystems, by container.
    pub fn roots(&self) -> PathBuf {
        self.root.join("roots")
    }

    /// One durable file for each sandbox whose network CNI plugins made.
    pub fn all_cni(&self) -> PathBuf {
        self.root.join("cni")
    }

    pub fn cni(&self, sandbox: &str) -> PathBuf {
        self.all_cni().join(format!("{sandbox}.json"))
    }

    pub fn sandboxes(&self) -> PathBuf {
        self.live().join("sandboxes")
    }

    /// Where removed sandboxes wait for being cleared away.
    pub fn trash(&self) -> PathBuf {
        self.live().join("trash")
    }

    /// The lowest layer of every container: what is mounted over.
    pub fn base(&self) -> PathBuf {
        self.root.join("base")
    }

    /// An empty directory that every container mounts over, in its own mount namespace.
    pub fn mount_point(&self) -> PathBuf {
        self.root.join("mount-point")
    }

    pub fn sandbox(&self, id: &str) -> Result<PathBuf, Error> {
        Ok(self.sandboxes().join(checked(id)?))
    }

    pub fn containers(&self, sandbox: &str) -> Result<PathBuf, Error> {
        Ok(self.sandbox(sandbox)?.join(CONTAINERS))
    }

    pub fn container(&self, sandbox: &str, id: &str) -> Result<PathBuf, Error> {
        Ok(self.containers(sandbox)?.join(checked(id)?))
    }

    /// Parent of this root's cgroups.
    pub fn cgroup_root(&self) -> String {
        format!("{CGROUP_TOP}/{:016x}", self.hash)
    }

    /// Of what ordinary containers share (`shared`). Beside the parent of the others, not in it: an earlier version of this program
    /// kills whatever it does not know there.
    pub fn cgroup_shared(&self) -> String {
        format!("{}.shared", self.cgroup_root())
    }

    pub fn cgroup_sandbox(&self, sandbox: &str) -> String {
        format!("{}/{sandbox}", self.cgroup_root())
    }

    /// Of the process that holds a process namespace; no container has this name, which is shorter than every id.
    pub fn cgroup_pause(&self, sandbox: &str) -> String {
        format!("{}/pause", self.cgroup_sandbox(sandbox))
    }

    pub fn cgroup_container(&self, sandbox: &str, id: &str) -> String {
        format!("{}/{id}", self.cgroup_sandbox(sandbox))
    }

    /// The bridge; at most 15 characters, as all interface names.
    pub fn bridge(&self) -> String {
        format!("pw{:06x}b", self.hash & 0xff_ffff)
    }

    /// The bridge's hardware address (locally administered, one machine). Without one of its own a bridge takes the lowest of its ports',
    /// which changes with every other Pod, and the Pods that know the old one reach neither the API server nor names until they ask again:
    /// ten seconds and more.
    pub fn bridge_address(&self) -> [u8; 6] {
        let hash = self.hash.to_be_bytes();
        [0x02, b'p', b'w', hash[5], hash[6], hash[7]]
    }

    /// Is this the name of a host-side interface of this root?
    pub fn is_veth(&self, name: &str) -> bool {
        [BY_ADDRESS, BY_NAMESPACE].iter().any(|kind| name.starts_with(&self.veth_prefix(*kind)))
    }

    fn veth_prefix(&self, kind: char) -> String {
        format!("pw{:06x}{kind}", self.hash & 0xff_ffff)
    }

    /// The host-side interface of the network namespace with this number: the kernel gives the lowest that is free, so six digits tell
    /// those of one machine apart.
    pub fn veth_of_namespace(&self, number: u64) -> String {
        format!("{}{:06x}", self.veth_prefix(BY_NAMESPACE), number & 0xff_ffff)
    }

    /// The host-side interface of a sandbox whose network somebody else has made, by its address there; addresses are unique, so the names
    /// are.
    pub fn veth(&self, address: std::net::Ipv4Addr) -> String {
        let [_, _, c, d] = address.octets();
        format!("{}{c:02x}{d:02x}", self.veth_prefix(BY_ADDRESS))
    }

    pub fn nft_table(&self) -> String {
        format!("piecework_{:06x}", self.hash & 0xff_ffff)
    }
}

/// An id that is one harmless path component.
pub fn checked(id: &str) -> Result<&str, Error> {
    let harmless = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !id.is_empty() && id.len() <= MAX_ID_BYTES && !id.starts_with('.') && id.bytes().all(harmless) {
        Ok(id)
    } else {
        Err(Error::Failed(format!("id {id:?} is not a path-safe word")))
    }
}

/// FNV-1a, 64 bits: names need a stable hash, not a strong one.
fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn ids_are_one_component() {
        for id in ["a", "0b1c-x_y.z"] {
            assert!(checked(id).is_ok(), "{id}");
        }
        for id in ["", ".", "..", ".hidden", "a/b", "a b", "ä", &"x".repeat(231)] {
            assert!(checked(id).is_err(), "{id}");
        }
    }

    #[test]
    fn names_fit_and_differ() {
        let a = Directories::new("/var/lib/piecework/runtime".into());
        let b = Directories::new("/tmp/other".into());
        assert_ne!(a.hash(), b.hash());
        assert_ne!(a.bridge(), b.bridge());
        assert!(!a.cgroup_shared().starts_with(&format!("{}/", a.cgroup_root())), "earlier versions kill what is in there");
        let (first, second) = (a.veth_of_namespace(0xf000_0000), a.veth_of_namespace(0xf0ff_ffff));
        assert_ne!(first, second);
        for veth in [a.veth(std::net::Ipv4Addr::new(10, 1, 2, 254)), first, second] {
            assert!(veth.len() <= 15 && a.bridge().len() <= 15, "{veth}");
            assert!(a.is_veth(&veth) && !b.is_veth(&veth) && !a.is_veth(&a.bridge()));
        }
        assert_eq!(a.container("s", "c").unwrap(), Path::new("/var/lib/piecework/runtime/live/sandboxes/s/containers/c"));
        assert!(a.container("../s", "c").is_err());
    }
}
