//! Creates and deletes the overlay that is a container's root filesystem.
//!
//! Each container gets a new one (ADR 0051). The agent mounts it where possible, so that the
//! container can start from an empty mount namespace (ADR 0035). Otherwise the shim does.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use nix::sys::statfs::{OVERLAYFS_SUPER_MAGIC, statfs};
use piecework_fs::remove_tree;
use rustix::mount::{MountFlags, UnmountFlags, unmount};

use crate::{
    ContainerSpec, Error, SandboxSpec, clock, error::Context as _, host::rootless,
    mounts::mount_filesystem, state::directories::Directories,
};

/// The kernel limits mount options to one page.
const MAX_OPTIONS_BYTES: usize = 3500;
/// The overlay's mount point within a rootfs directory.
pub const MOUNTED: &str = "mounted";
/// The overlay's `upperdir`.
pub const UPPER: &str = "upper";
/// The overlay's `workdir`.
pub const WORK: &str = "work";
/// The directory of the volumes that the image declares.
pub const VOLUMES: &str = "volumes";
/// The temporary mount point of a `HostRootView`.
const HOST_VIEW: &str = "shown";

/// Creates a container's rootfs directory and returns its path. For a host process, nothing is
/// created there. Blocking.
pub fn create(
    directories: &Directories,
    sandbox: &SandboxSpec,
    spec: &ContainerSpec,
) -> Result<PathBuf, Error> {
    let root = directories.roots().join(&spec.id);
    if spec.host.is_some() {
        return Ok(root);
    }
    // Hooks in the host's mount namespace need the overlay to be mounted there.
    let needs_host_mount =
        spec.layers.iter().any(|layer| is_host_root(layer)) || !spec.devices.hooks.is_empty();
    if !sandbox.maps_ids() && (needs_host_mount || !spec.security.may_mount()) {
        let directory = directories.roots().join(generate_name());
        if try_mount(&directory, &directories.base(), &spec.layers)
            .inspect_err(|_| discard(&directory))?
        {
            return Ok(directory);
        }
    }
    create_directories(&root).inspect_err(|_| discard(&root))?;
    Ok(root)
}

/// Mounts an overlay of `base` and `layers` in `directory`. Returns `false` if the shim must do it.
fn try_mount(directory: &Path, base: &Path, layers: &[PathBuf]) -> Result<bool, Error> {
    let is_safe = |path: &Path| {
        path.to_str().is_some_and(|text| text.is_ascii() && !text.contains([',', ':', '\\']))
    };
    let mut lower: Vec<&Path> = layers.iter().rev().map(PathBuf::as_path).collect();
    let uses_host_root = layers.iter().any(|layer| is_host_root(layer));
    if !lower.iter().copied().chain([base, directory]).all(is_safe) {
        // The shim works around such paths with symlinks, but cannot for the host root, which
        // contains them.
        let unsupported = || {
            Error::Unsupported(format!(
                "this image requires an ASCII data directory path without commas, colons or \
                     backslashes: {}",
                directory.display()
            ))
        };
        return if uses_host_root { Err(unsupported()) } else { Ok(false) };
    }
    let view_path = directory.join(HOST_VIEW);
    let host_view = if uses_host_root {
        HostRootView::mount(&view_path, &lower)
            .context(|| "mount a view of the host's root filesystem".into())?
    } else {
        None
    };
    if host_view.is_some() {
        lower = vec![&view_path];
    }
    lower.push(base);
    let lower: Vec<String> = lower.iter().map(|path| path.display().to_string()).collect();
    let upper = directory.join(UPPER);
    let work = directory.join(WORK);
    let options = format!(
        "lowerdir={},upperdir={},workdir={},volatile{}",
        lower.join(":"),
        upper.display(),
        work.display(),
        rootless::overlay_option()
    );
    if options.len() > MAX_OPTIONS_BYTES || layers.iter().any(|layer| !layer.exists()) {
        // Let the shim report the problem.
        return Ok(false);
    }
    let step = || format!("prepare a root filesystem in {}", directory.display());
    let mounted = directory.join(MOUNTED);
    for path in [&upper, &work, &mounted] {
        fs::create_dir_all(path).context(step)?;
    }
    fs::set_permissions(&upper, fs::Permissions::from_mode(0o755)).context(step)?;
    let result = mount_filesystem("overlay", &mounted, MountFlags::empty(), &options);
    drop(host_view);
    if let Err(error) = result {
        // The kernel or filesystem lacks support. The shim retries and reports any error.
        let _ = remove_tree(directory);
        return if uses_host_root { Err(io::Error::from(error)).context(step) } else { Ok(false) };
    }
    Ok(true)
}

/// Creates the directories for an overlay that the shim mounts. Idempotent.
pub fn create_directories(root: &Path) -> Result<(), Error> {
    fs::create_dir_all(root).context(|| format!("create {}", root.display()))?;
    for (name, mode) in [(UPPER, 0o755), (WORK, 0o700)] {
        let path = root.join(name);
        let step = || format!("create {}", path.display());
        match fs::create_dir(&path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(error).context(step);
            }
            _ => {}
        }
        // The upper directory's mode becomes the mode of the container's `/`.
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).context(step)?;
    }
    Ok(())
}

/// Takes shared locks that stop the image store from deleting the layers.
///
/// # Errors
///
/// Fails if a layer is missing or is being deleted.
pub fn lock_layers(layers: &[PathBuf]) -> Result<Vec<File>, Error> {
    let lock = |layer: &PathBuf| {
        let step = || format!("lock image layer {}", layer.display());
        let file = File::open(layer).context(|| format!("find image layer {}", layer.display()))?;
        file.lock_shared().context(step)?;
        // The previous lock holder may have renamed the layer to delete it.
        let locked = file.metadata().context(step)?;
        let current = fs::metadata(layer).context(step)?;
        if (locked.dev(), locked.ino()) == (current.dev(), current.ino()) {
            Ok(file)
        } else {
            Err(Error::Failed(format!(
                "image layer {} was replaced: start the container again",
                layer.display()
            )))
        }
    };
    layers.iter().filter(|layer| !is_host_root(layer)).map(lock).collect()
}

/// Returns whether the layer is the host's root filesystem.
///
/// That layer is not locked: it is never deleted, and any user could hold the lock.
pub fn is_host_root(layer: &Path) -> bool {
    layer == Path::new("/")
}

/// A read-only overlay of the host's root, needed because an `upperdir` cannot be inside a
/// `lowerdir`.
struct HostRootView(PathBuf);

impl HostRootView {
    /// Returns `None` if the host's root is itself an overlay. Only one more can be stacked on it,
    /// and the data directory is then on another filesystem.
    fn mount(directory: &Path, lower: &[&Path]) -> io::Result<Option<Self>> {
        if statfs("/")?.filesystem_type() == OVERLAYFS_SUPER_MAGIC {
            return Ok(None);
        }
        let lower: Vec<String> = lower.iter().map(|path| path.display().to_string()).collect();
        fs::create_dir_all(directory)?;
        let options = format!("lowerdir={}", lower.join(":"));
        mount_filesystem("overlay", directory, MountFlags::RDONLY, &options)?;
        Ok(Some(HostRootView(directory.to_owned())))
    }
}

impl Drop for HostRootView {
    /// An overlay stacked on the view keeps it alive after the unmount.
    fn drop(&mut self) {
        if let Err(error) = unmount(&self.0, UnmountFlags::DETACH) {
            tracing::warn!(
                %error,
                directory = %self.0.display(),
                "failed to unmount the host root view"
            );
        }
    }
}

/// Returns a directory name that no record of an earlier container or agent refers to.
fn generate_name() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("prepared-{}-{}", clock::now().as_nanosecond(), NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Unmounts and deletes a rootfs. If it is still busy, for example in a dying mount namespace, it
/// remains until the next start.
pub fn discard(directory: &Path) {
    for mounted in [MOUNTED, HOST_VIEW] {
        if let Err(error) = crate::mounts::detach(&directory.join(mounted)) {
            tracing::warn!(%error, directory = %directory.display(), "failed to unmount a rootfs");
        }
    }
    if let Err(error) = remove_tree(directory)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(
            %error,
            directory = %directory.display(),
            "failed to delete a rootfs; will retry at the next start"
        );
    }
}
