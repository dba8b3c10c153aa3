//! A small filesystem in memory for all that need not outlive the container: the Pod's `/etc` files, the termination message, links to
//! layers.
//!
//! In: the intent. Out: a detached tmpfs that the container's first process attaches for itself, and the message that the container left.
//! Never: grows beyond its size (containers can write to some of its files); has a name on the machine.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags};

use super::bind_mounts;
use crate::{
    Error,
    error::Context as _,
    linux::{
        containers::rootfs_pool,
        rootless,
        state::records::{EtcFile, Intent},
    },
    sys::mount,
};

/// What a container may leave as its last words, in bytes (upstream's limit).
pub const MAX_TERMINATION_MESSAGE_BYTES: u64 = 4096;
/// Bytes that the scratch may hold. Containers can write to some of its files (`/etc/hosts`, the termination message).
const SCRATCH_BYTES: usize = 4 << 20;
/// Inside: the mount point of the container's root.
pub const ROOT: &str = "root";
/// Inside: an empty directory that hides others.
pub const NOTHING: &str = "nothing";
/// Inside: an empty directory in which the container's cgroups are shown.
pub const CGROUPS: &str = "cgroups";
/// Inside: links to the layers, the upper and the work directory, by number and name.
const UPPER: &str = "u";
const WORK: &str = "w";
const TERMINATION_MESSAGE: &str = "message";

/// The filesystem, its files, and what must stay as it is while the container runs.
pub struct Scratch {
    /// Attached nowhere yet.
    pub tree: OwnedFd,
    message: Option<File>,
    /// Options of the overlay, relative to the scratch, if one is to be mounted.
    pub overlay: String,
    /// Name inside, and where in the container.
    pub files: Vec<(PathBuf, String)>,
    /// Shared locks: the image store deletes no layer that somebody has locked.
    _layers: Vec<File>,
}

impl Scratch {
    /// `own`: upper and work directory, which exist, of an overlay that is still to be mounted.
    /// `etc`: the files that the container does not share with its Pod.
    pub fn make(intent: &Intent, etc: &[&EtcFile], own: Option<[&Path; 2]>) -> Result<Self, Error> {
        let step = || "make the container's scratch".into();
        let size = SCRATCH_BYTES.to_string();
        let attributes = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOEXEC;
        let tree = mount::new_filesystem("tmpfs", &[("size", &size), ("mode", "0700")], attributes).context(step)?;
        for (name, mode) in [(ROOT, 0o755), (NOTHING, 0o555), (CGROUPS, 0o755)] {
            rustix::fs::mkdirat(&tree, name, Mode::from_bits_truncate(mode)).context(step)?;
        }
        let mut files = Vec::new();
        for (index, EtcFile { target, content }) in etc.iter().enumerate() {
            let name = format!("e{index}");
            create(&tree, &name, 0o644).and_then(|mut file| file.write_all(content.as_bytes())).context(step)?;
            files.push((PathBuf::from(name), target.clone()));
        }
        let mut message = None;
        if let Some(target) = &intent.spec.termination_message_path {
            bind_mounts::refuse_proc(target)?;
            let file = create(&tree, TERMINATION_MESSAGE, 0o666).context(step)?;
            // Any user of the container may write it, whatever the umask is.
            rustix::fs::fchmod(&file, Mode::from_bits_truncate(0o666)).context(step)?;
            message = Some(file);
            files.push((PathBuf::from(TERMINATION_MESSAGE), target.clone()));
        }
        let layers = lock_layers(&intent.spec.layers)?;
        let overlay = own.map(|own| link_layers(&tree, intent, own)).transpose()?.unwrap_or_default();
        Ok(Scratch { tree, message, overlay, files, _layers: layers })
    }

    /// What the container left at its termination message path. The file is ours and bound into the container, so no link of its making
    /// counts.
    pub fn termination_message(&mut self) -> String {
        let Some(file) = &mut self.message else { return String::new() };
        let mut bytes = Vec::new();
        // The end says more than the beginning, and it is what upstream keeps.
        let begin = file.metadata().map_or(0, |metadata| metadata.len().saturating_sub(MAX_TERMINATION_MESSAGE_BYTES));
        let read = file.seek(SeekFrom::Start(begin)).and_then(|_| file.take(MAX_TERMINATION_MESSAGE_BYTES).read_to_end(&mut bytes));
        if read.is_err() {
            return String::new();
        }
        let mut text = String::from_utf8_lossy(&bytes).into_owned();
        // Replacement characters may have made it longer than what was read.
        while text.len() as u64 > MAX_TERMINATION_MESSAGE_BYTES {
            text.remove(0);
        }
        text
    }
}

/// The options of an overlay. Short names: they must fit a page and must not contain separators. Highest first, as the overlay wants it.
fn link_layers(tree: &OwnedFd, intent: &Intent, [upper, work]: [&Path; 2]) -> Result<String, Error> {
    let link = |target: &Path, name: &str| rustix::fs::symlinkat(target, tree, name).context(|| format!("link {}", target.display()));
    let mut names = Vec::new();
    for (index, layer) in intent.spec.layers.iter().enumerate() {
        link(layer, &index.to_string())?;
        names.push(index.to_string());
    }
    names.reverse();
    // The lowest layer holds what is mounted over in every container: what an image lacks would otherwise be made in the upper directory.
    link(&intent.base, "b")?;
    names.push("b".into());
    link(upper, UPPER)?;
    link(work, WORK)?;
    Ok(format!("lowerdir={},upperdir={UPPER},workdir={WORK}{}", names.join(":"), rootless::overlay_option()))
}

fn create(tree: &OwnedFd, name: &str, mode: u32) -> io::Result<File> {
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(tree, name, flags, Mode::from_bits_truncate(mode))?.into())
}

/// Locks the layers against removal of their image for as long as the container has them mounted.
fn lock_layers(layers: &[PathBuf]) -> Result<Vec<File>, Error> {
    let lock = |layer: &PathBuf| {
        let step = || format!("lock image layer {}", layer.display());
        let file = File::open(layer).context(|| format!("find image layer {}", layer.display()))?;
        file.lock_shared().context(step)?;
        // Whoever had it locked until now may have moved it away to delete it.
        let (locked, there) = (file.metadata().context(step)?, std::fs::metadata(layer).context(step)?);
        if (locked.dev(), locked.ino()) == (there.dev(), there.ino()) {
            Ok(file)
        } else {
            Err(Error::Failed(format!("image layer {} was replaced: start the container again", layer.display())))
        }
    };
    layers.iter().filter(|layer| !rootfs_pool::is_machine(layer)).map(lock).collect()
}
