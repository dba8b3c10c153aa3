//! The `piecework.dev/host` image, which gives containers a copy-on-write view of the host's root
//! filesystem.
//!
//! Its layers are `/` and a mask that hides the data directory and host-specific paths. Other
//! mounts, such as a separate `/home`, are not visible. The runtime mounts the layers afresh for
//! each container, since host files change.
//!
//! In a user namespace, the kernel refuses `/` as a layer. The rootless variant is therefore an
//! almost empty layer with read-only mounts of the system directories.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::XattrFlags,
    io::Errno,
    mount::{MountFlags, UnmountFlags, mount, unmount},
};

use crate::{Error, Image, ImageConfig, oci::reference::Reference};

/// The image name. Its only tag is `latest`.
pub const NAME: &str = "piecework.dev/host";
/// The name that stands in for the image of a host process, which has no root filesystem.
pub const PROCESS_NAME: &str = "piecework.dev/host-process";
/// The fixed image ID.
const ID: &str = "sha256:7069656365776f726b2e6465762f686f73740000000000000000000000000000";
/// Host-specific directories that appear empty in containers.
const HIDDEN_DIRECTORIES: &[&str] = &["/proc", "/sys", "/dev", "/run", "/tmp", "/var/tmp"];
/// Files that each Pod overrides. On the host they may be symlinks into hidden directories.
const EMPTY_FILES: &[&str] = &["/etc/resolv.conf", "/etc/hosts", "/etc/hostname"];
const PATH_VARIABLE: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// What the rootless variant takes from `/`, besides `/etc`.
const SYSTEM_DIRECTORIES: &[&str] = &["bin", "lib", "lib32", "lib64", "nix", "opt", "sbin", "usr"];
/// Where the rootless variant mounts `/etc`. The same depth keeps relative symlinks valid.
const HOST_ETC: &str = "/.etc";
/// The subdirectory that holds the mask layer.
const MASK_DIRECTORY: &str = "cover";

/// Returns whether `reference` names the host image.
pub fn is_host_image(reference: &str) -> bool {
    // The prefix check avoids parsing most references.
    reference.starts_with(NAME)
        && Reference::parse(reference)
            .is_ok_and(|parsed| parsed.to_string() == format!("{NAME}:latest"))
}

/// Returns whether `reference` names something that no registry provides.
pub fn is_reserved(reference: &str) -> bool {
    reference == PROCESS_NAME || is_host_image(reference)
}

/// Returns the entry for [`PROCESS_NAME`].
pub fn build_process_image() -> Image {
    let image = HostImage { layers: Vec::new(), mounts: Vec::new() }.to_image();
    Image { references: vec![PROCESS_NAME.to_owned()], ..image }
}

/// The host image with its mask layer mounted.
///
/// The mount persists until [`Self::unmount`], even if this process is killed. Running containers
/// do not depend on it.
#[derive(Debug)]
pub struct HostImage {
    layers: Vec<PathBuf>,
    mounts: Vec<(PathBuf, String)>,
}

impl HostImage {
    /// Mounts the mask layer at `directory`, replacing any stale mount. `hidden` lists additional
    /// absolute directories to hide.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Io`] if the tmpfs cannot be mounted or populated.
    pub fn mount(directory: &Path, hidden: &[&Path]) -> Result<Self, Error> {
        let to_error = |source: io::Error| {
            Error::io(format!("prepare the image {NAME} in {}", directory.display()), source)
        };
        Self::mount_in(directory, hidden).map_err(to_error)
    }

    /// Like [`Self::mount`], for a user namespace. A system directory that contains one of `hidden`
    /// is left out.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Io`] if the tmpfs cannot be mounted or populated.
    pub fn mount_rootless(directory: &Path, hidden: &[&Path]) -> Result<Self, Error> {
        let build = || {
            let layer = Self::create_layer(directory)?;
            let mut mounts = link_system_directories(&layer)?;
            mounts.retain(|(source, _)| !hidden.iter().any(|path| path.starts_with(source)));
            Ok(HostImage { layers: vec![layer], mounts })
        };
        build().map_err(|source: io::Error| {
            Error::io(format!("prepare the image {NAME} in {}", directory.display()), source)
        })
    }

    fn create_layer(directory: &Path) -> io::Result<PathBuf> {
        Self::unmount(directory)?;
        fs::create_dir_all(directory)?;
        // Use a tmpfs, because the mask must not be on the filesystem that it masks.
        mount(
            "host-image",
            directory,
            "tmpfs",
            MountFlags::NOSUID | MountFlags::NODEV,
            c"size=4m,mode=0700",
        )?;
        let mask = directory.join(MASK_DIRECTORY);
        fs::create_dir(&mask)?;
        Ok(mask)
    }

    fn mount_in(directory: &Path, hidden: &[&Path]) -> io::Result<Self> {
        let mask = Self::create_layer(directory)?;
        copy_attributes(Path::new("/"), &mask)?;
        let hidden_paths: Vec<&Path> =
            HIDDEN_DIRECTORIES.iter().map(Path::new).chain(hidden.iter().copied()).collect();
        // Hiding a directory also hides its descendants.
        for path in hidden_paths.iter().filter(|path| {
            !hidden_paths.iter().any(|other| other != *path && path.starts_with(other))
        }) {
            hide(&mask, path)?;
        }
        for path in EMPTY_FILES.iter().map(Path::new) {
            if let (Some(parent), Some(name)) = (path.parent(), path.file_name()) {
                fs::write(create_mask_directory(&mask, parent)?.join(name), b"")?;
            }
        }
        Ok(HostImage { layers: vec![PathBuf::from("/"), mask], mounts: Vec::new() })
    }

    /// Removes the mount if it exists. Running containers are unaffected.
    ///
    /// # Errors
    ///
    /// Fails if `umount2` fails, for example for lack of privileges.
    pub fn unmount(directory: &Path) -> io::Result<()> {
        match unmount(directory, UnmountFlags::DETACH) {
            Ok(()) | Err(Errno::INVAL | Errno::NOENT) => Ok(()),
            // An unprivileged process cannot have mounted it.
            Err(Errno::PERM) if !is_mount_point(directory) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn to_image(&self) -> Image {
        Image {
            id: ID.to_owned(),
            references: vec![format!("{NAME}:latest")],
            digests: Vec::new(),
            size_bytes: 0,
            layers: self.layers.clone(),
            config: ImageConfig {
                cmd: vec!["/bin/sh".to_owned()],
                env: vec![PATH_VARIABLE.to_owned()],
                host_mounts: self.mounts.clone(),
                ..ImageConfig::default()
            },
            pulled: false,
        }
    }
}

fn is_mount_point(directory: &Path) -> bool {
    let find_device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    find_device(directory) != find_device(&directory.join(".."))
}

/// Populates the rootless variant's layer and returns the mounts that complete it.
fn link_system_directories(layer: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let mut mounts = vec![(PathBuf::from("/etc"), HOST_ETC.to_owned())];
    for name in SYSTEM_DIRECTORIES {
        let path = Path::new("/").join(name);
        if let Ok(target) = fs::read_link(&path) {
            symlink(target, layer.join(name))?;
        } else if path.is_dir() {
            mounts.push((path, format!("/{name}")));
        }
    }
    for (name, mode) in [("etc", 0o755), ("root", 0o700), ("tmp", 0o1777), ("var/tmp", 0o1777)] {
        fs::create_dir_all(layer.join(name))?;
        fs::set_permissions(layer.join(name), fs::Permissions::from_mode(mode))?;
    }
    for entry in fs::read_dir("/etc")? {
        let entry = entry?;
        let name = entry.file_name();
        let copy = layer.join("etc").join(&name);
        if name == "passwd" || name == "group" {
            // The runtime resolves users before it mounts anything.
            fs::copy(entry.path(), copy)?;
        } else if !EMPTY_FILES.iter().any(|file| entry.path() == Path::new(file)) {
            symlink(Path::new(HOST_ETC).join(name), copy)?;
        }
    }
    Ok(mounts)
}

/// Masks `path` with an opaque, empty directory if it is a directory on the host.
fn hide(mask: &Path, path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir()) {
        let mask_path = create_mask_directory(mask, path)?;
        rustix::fs::setxattr(&mask_path, "trusted.overlay.opaque", b"y", XattrFlags::empty())?;
    }
    Ok(())
}

/// Creates `path` and its ancestors in the mask layer. Copies the host's attributes, since
/// overlayfs shows those of the topmost directory.
fn create_mask_directory(mask: &Path, path: &Path) -> io::Result<PathBuf> {
    let mut mask_path = mask.to_owned();
    let mut host_path = PathBuf::from("/");
    for component in path.components() {
        let Component::Normal(name) = component else { continue };
        mask_path.push(name);
        host_path.push(name);
        match fs::create_dir(&mask_path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => {
                result?;
                copy_attributes(&host_path, &mask_path)?;
            }
        }
    }
    Ok(mask_path)
}

fn copy_attributes(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(from)?;
    std::os::unix::fs::chown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(to, fs::Permissions::from_mode(metadata.mode() & 0o7777))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn names() {
        for name in ["piecework.dev/host", "piecework.dev/host:latest"] {
            assert!(is_host_image(name), "{name}");
        }
        let digest = format!("piecework.dev/host@sha256:{}", "0".repeat(64));
        for name in [
            "piecework.dev/host:1",
            "piecework.dev/hosts",
            "piecework.dev/host/x",
            "host",
            digest.as_str(),
        ] {
            assert!(!is_host_image(name), "{name}");
        }
    }

    #[test]
    #[ignore = "requires root"]
    fn shows_host_files_except_hidden_ones() {
        let directory = tempfile::tempdir_in("/var/tmp").unwrap();
        let secret = tempfile::tempdir_in("/var").unwrap();
        fs::write(secret.path().join("key"), "secret").unwrap();
        let nested = secret.path().join("below");
        fs::create_dir(&nested).unwrap();
        let mount_point = directory.path().join("host-image");
        for _ in 0..2 {
            let host = HostImage::mount(&mount_point, &[&nested, secret.path()]).unwrap();
            let [host_path, mask] = &host.layers[..] else { panic!("{host:?}") };
            let root = mount_point.join("shown");
            fs::create_dir(&root).unwrap();
            let options = format!("lowerdir={}:{}", mask.display(), host_path.display());
            let options = std::ffi::CString::new(options).unwrap();
            mount("overlay", &root, "overlay", MountFlags::RDONLY, &*options).unwrap();
            assert!(root.join("usr/bin/env").exists() && root.join("etc/passwd").exists());
            for empty in [
                "proc",
                "sys",
                "dev",
                "run",
                "tmp",
                "var/tmp",
                secret.path().strip_prefix("/").unwrap().to_str().unwrap(),
            ] {
                assert_eq!(fs::read_dir(root.join(empty)).unwrap().count(), 0, "{empty}");
            }
            assert_eq!(
                fs::metadata(root.join("tmp")).unwrap().mode(),
                fs::metadata("/tmp").unwrap().mode()
            );
            assert!(fs::metadata(root.join("etc/resolv.conf")).unwrap().is_file());
            assert_eq!(
                fs::write(root.join("etc/passwd"), "x").unwrap_err().raw_os_error(),
                Some(Errno::ROFS.raw_os_error())
            );
        }
        HostImage::unmount(&mount_point).unwrap();
        HostImage::unmount(&mount_point).unwrap();
        assert_eq!(fs::read_dir(&mount_point).unwrap().count(), 0);
    }
}
