//! A small per-container tmpfs for private `/etc` files, the termination message and symlinks to
//! layers.
//!
//! It is attached only in the container's mount namespace, and is size-limited because containers
//! can write to it.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags};

use super::bind_mounts;
use crate::{
    Error,
    error::Context as _,
    host::rootless,
    state::{
        overlay,
        records::{EtcFile, StartIntent},
    },
    sys::mount,
};

/// Maximum size of a termination message, as in Kubernetes.
pub const MAX_TERMINATION_MESSAGE_BYTES: u64 = 4096;
/// Bytes that the scratch may hold. Containers can write to some of its files (`/etc/hosts`, the
/// termination message).
const SCRATCH_BYTES: usize = 4 << 20;
/// The mount point of the container's root.
pub const ROOT: &str = "root";
/// An empty directory for masking paths.
pub const EMPTY: &str = "nothing";
/// An empty directory that holds the container's cgroup mounts.
pub const CGROUPS: &str = "cgroups";
/// Names of the symlinks to the upper and work directories.
const UPPER: &str = "u";
const WORK: &str = "w";
const TERMINATION_MESSAGE: &str = "message";

/// The scratch tmpfs and the layer locks held while the container runs.
pub struct Scratch {
    /// The detached mount.
    pub tree: OwnedFd,
    /// The termination message file, if the container has one.
    pub message: Option<File>,
    /// Options of the overlay, relative to the scratch, if one is to be mounted.
    pub overlay_options: String,
    /// Each file's name in the scratch and its target in the container.
    pub files: Vec<(PathBuf, String)>,
    /// Shared locks that stop the image store from deleting the layers.
    _layers: Vec<File>,
}

impl Scratch {
    /// Creates the scratch with the container's private `etc` files.
    ///
    /// `overlay_dirs` holds the existing upper and work directories if an overlay must be mounted.
    ///
    /// # Errors
    ///
    /// Fails if the tmpfs cannot be set up, a layer cannot be locked or the message path is inside
    /// `/proc`.
    pub fn new(
        intent: &StartIntent,
        etc: &[&EtcFile],
        overlay_dirs: Option<[&Path; 2]>,
    ) -> Result<Self, Error> {
        let step = || "create the container's scratch tmpfs".into();
        let size = SCRATCH_BYTES.to_string();
        let attributes = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOEXEC;
        let tree =
            mount::create_filesystem("tmpfs", &[("size", &size), ("mode", "0700")], attributes)
                .context(step)?;
        for (name, mode) in [(ROOT, 0o755), (EMPTY, 0o555), (CGROUPS, 0o755)] {
            rustix::fs::mkdirat(&tree, name, Mode::from_bits_truncate(mode)).context(step)?;
        }
        let mut files = Vec::new();
        for (index, EtcFile { target, content }) in etc.iter().enumerate() {
            let name = format!("e{index}");
            create_file(&tree, &name, 0o644)
                .and_then(|mut file| file.write_all(content.as_bytes()))
                .context(step)?;
            files.push((PathBuf::from(name), target.clone()));
        }
        let mut message = None;
        if let Some(target) = &intent.spec.termination_message_path {
            bind_mounts::check_proc_mount(target)?;
            let file = create_file(&tree, TERMINATION_MESSAGE, 0o666).context(step)?;
            // Any user of the container may write it, whatever the umask is.
            rustix::fs::fchmod(&file, Mode::from_bits_truncate(0o666)).context(step)?;
            message = Some(file);
            files.push((PathBuf::from(TERMINATION_MESSAGE), target.clone()));
        }
        let layers = overlay::lock_layers(&intent.spec.list_all_layers())?;
        let overlay_options = overlay_dirs
            .map(|overlay_dirs| link_layers(&tree, intent, overlay_dirs))
            .transpose()?
            .unwrap_or_default();
        Ok(Scratch { tree, message, overlay_options, files, _layers: layers })
    }
}

/// Reads the termination message through the shim's own fd, so symlinks created by the
/// container have no effect.
pub fn read_termination_message(mut file: &File) -> String {
    let mut bytes = Vec::new();
    // Keep the tail, like the kubelet.
    let offset = file
        .metadata()
        .map_or(0, |metadata| metadata.len().saturating_sub(MAX_TERMINATION_MESSAGE_BYTES));
    let result = file
        .seek(SeekFrom::Start(offset))
        .and_then(|_| file.take(MAX_TERMINATION_MESSAGE_BYTES).read_to_end(&mut bytes));
    if result.is_err() {
        return String::new();
    }
    let mut text = String::from_utf8_lossy(&bytes).into_owned();
    // Replacement characters may have made it longer than what was read.
    while text.len() as u64 > MAX_TERMINATION_MESSAGE_BYTES {
        text.remove(0);
    }
    text
}

/// Links the layers under short names and returns the overlay options, topmost layer first. The
/// options must fit in a page, and paths must not contain separators.
fn link_layers(
    tree: &OwnedFd,
    intent: &StartIntent,
    [upper, work]: [&Path; 2],
) -> Result<String, Error> {
    let link = |target: &Path, name: &str| {
        rustix::fs::symlinkat(target, tree, name).context(|| format!("link {}", target.display()))
    };
    let mut names = Vec::new();
    for (index, layer) in intent.spec.layers.iter().enumerate() {
        link(layer, &index.to_string())?;
        names.push(index.to_string());
    }
    names.reverse();
    // The base layer provides the standard mount points, keeping them out of the upper directory.
    link(&intent.base, "b")?;
    names.push("b".into());
    link(upper, UPPER)?;
    link(work, WORK)?;
    Ok(format!(
        "lowerdir={},upperdir={UPPER},workdir={WORK}{}",
        names.join(":"),
        rootless::overlay_option()
    ))
}

fn create_file(tree: &OwnedFd, name: &str, mode: u32) -> io::Result<File> {
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(tree, name, flags, Mode::from_bits_truncate(mode))?.into())
}
