//! The image `piecework.dev/host`: this machine's own root filesystem, for people without images. Containers see it copy-on-write.
//!
//! In: a directory to mount in, directories to hide. Out: an image whose layers show the root filesystem without them. Never: what is
//! mounted elsewhere (`/proc`, `/sys`, `/dev`, a `/home` of its own), a file of the data directory, a way to change a file of the machine.
//!
//! Its layers are `/` and what covers parts of it. The runtime mounts them anew for every container: the machine's files change.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Component, Path, PathBuf},
};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::XattrFlags;

use crate::oci::reference::Reference;
use crate::{Error, Image, ImageConfig};

/// The image's name; it has no other tag than `latest`.
pub const NAME: &str = "piecework.dev/host";
/// Its id: there is only one.
const ID: &str = "sha256:7069656365776f726b2e6465762f686f73740000000000000000000000000000";
/// Directories whose content means something to this machine only: they are empty in containers.
const HIDDEN: &[&str] = &["/proc", "/sys", "/dev", "/run", "/tmp", "/var/tmp"];
/// Files that every Pod has its own of; on the machine they may be links to what is hidden.
const EMPTY: &[&str] = &["/etc/resolv.conf", "/etc/hosts", "/etc/hostname"];
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Inside the directory: what covers.
const COVER: &str = "cover";

/// Does this reference mean the image?
pub fn is_named(reference: &str) -> bool {
    // Most names are others, and are not parsed twice.
    reference.starts_with(NAME) && Reference::parse(reference).is_ok_and(|parsed| parsed.to_string() == format!("{NAME}:latest"))
}

/// The image, with what covers mounted. It stays mounted until `unmount`, also when this process is killed: containers do not need it any
/// more once they run.
#[derive(Debug)]
pub struct HostImage {
    layers: Vec<PathBuf>,
}

impl HostImage {
    /// Mounts below `directory`, in place of what an earlier process left there. `hidden`: absolute paths of further directories that
    /// nobody may see.
    pub fn mount(directory: &Path, hidden: &[&Path]) -> Result<Self, Error> {
        let step = |source: io::Error| Error::io(format!("prepare the image {NAME} in {}", directory.display()), source);
        Self::mount_in(directory, hidden).map_err(step)
    }

    fn mount_in(directory: &Path, hidden: &[&Path]) -> io::Result<Self> {
        Self::unmount(directory)?;
        fs::create_dir_all(directory)?;
        // In memory: what covers must not lie on what it covers.
        mount(Some("host-image"), directory, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some("size=4m,mode=0700"))?;
        let cover = directory.join(COVER);
        fs::create_dir(&cover)?;
        copy_attributes(Path::new("/"), &cover)?;
        let all: Vec<&Path> = HIDDEN.iter().map(Path::new).chain(hidden.iter().copied()).collect();
        // What lies below another one is hidden with it.
        for path in all.iter().filter(|path| !all.iter().any(|other| other != *path && path.starts_with(other))) {
            hide(&cover, path)?;
        }
        for path in EMPTY.iter().map(Path::new) {
            if let (Some(parent), Some(name)) = (path.parent(), path.file_name()) {
                fs::write(cover_directory(&cover, parent)?.join(name), b"")?;
            }
        }
        Ok(HostImage { layers: vec![PathBuf::from("/"), cover] })
    }

    /// Removes the mount, if there is one. Containers that run keep what they have.
    pub fn unmount(directory: &Path) -> io::Result<()> {
        match umount2(directory, MntFlags::MNT_DETACH) {
            Ok(()) | Err(nix::errno::Errno::EINVAL | nix::errno::Errno::ENOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn image(&self) -> Image {
        Image {
            id: ID.to_owned(),
            references: vec![format!("{NAME}:latest")],
            digests: Vec::new(),
            size_bytes: 0,
            layers: self.layers.clone(),
            config: ImageConfig { cmd: vec!["/bin/sh".to_owned()], env: vec![PATH.to_owned()], ..ImageConfig::default() },
            pulled: false,
        }
    }
}

/// An empty directory in place of the machine's; nothing where the machine has nothing.
fn hide(cover: &Path, path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path).is_ok_and(|found| found.is_dir()) {
        let covering = cover_directory(cover, path)?;
        rustix::fs::setxattr(&covering, "trusted.overlay.opaque", b"y", XattrFlags::empty())?;
    }
    Ok(())
}

/// Makes the directory that lies over the machine's, with all above it. They look like the machine's: of merged directories the uppermost
/// one's attributes count.
fn cover_directory(cover: &Path, path: &Path) -> io::Result<PathBuf> {
    let (mut covering, mut machine) = (cover.to_owned(), PathBuf::from("/"));
    for component in path.components() {
        let Component::Normal(name) = component else { continue };
        covering.push(name);
        machine.push(name);
        match fs::create_dir(&covering) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            made => {
                made?;
                copy_attributes(&machine, &covering)?;
            }
        }
    }
    Ok(covering)
}

fn copy_attributes(from: &Path, to: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(from)?;
    std::os::unix::fs::chown(to, Some(found.uid()), Some(found.gid()))?;
    fs::set_permissions(to, fs::Permissions::from_mode(found.mode() & 0o7777))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn names() {
        for name in ["piecework.dev/host", "piecework.dev/host:latest"] {
            assert!(is_named(name), "{name}");
        }
        let digest = format!("piecework.dev/host@sha256:{}", "0".repeat(64));
        for name in ["piecework.dev/host:1", "piecework.dev/hosts", "piecework.dev/host/x", "host", digest.as_str()] {
            assert!(!is_named(name), "{name}");
        }
    }

    #[test]
    #[ignore = "requires root"]
    fn the_machine_without_what_is_hidden() {
        let directory = tempfile::tempdir_in("/var/tmp").unwrap();
        let secret = tempfile::tempdir_in("/var").unwrap();
        fs::write(secret.path().join("key"), "secret").unwrap();
        let below = secret.path().join("below");
        fs::create_dir(&below).unwrap();
        let place = directory.path().join("host-image");
        for _ in 0..2 {
            let host = HostImage::mount(&place, &[&below, secret.path()]).unwrap();
            let [machine, cover] = &host.layers[..] else { panic!("{host:?}") };
            let root = place.join("shown");
            fs::create_dir(&root).unwrap();
            let options = format!("lowerdir={}:{}", cover.display(), machine.display());
            mount(Some("overlay"), &root, Some("overlay"), MsFlags::MS_RDONLY, Some(options.as_str())).unwrap();
            assert!(root.join("usr/bin/env").exists() && root.join("etc/passwd").exists());
            for empty in ["proc", "sys", "dev", "run", "tmp", "var/tmp", secret.path().strip_prefix("/").unwrap().to_str().unwrap()] {
                assert_eq!(fs::read_dir(root.join(empty)).unwrap().count(), 0, "{empty}");
            }
            assert_eq!(fs::metadata(root.join("tmp")).unwrap().mode(), fs::metadata("/tmp").unwrap().mode());
            assert!(fs::metadata(root.join("etc/resolv.conf")).unwrap().is_file());
            assert_eq!(fs::write(root.join("etc/passwd"), "x").unwrap_err().raw_os_error(), Some(nix::libc::EROFS));
        }
        HostImage::unmount(&place).unwrap();
        HostImage::unmount(&place).unwrap();
        assert_eq!(fs::read_dir(&place).unwrap().count(), 0);
    }
}
