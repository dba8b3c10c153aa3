//! A pool of overlayfs root filesystems, reused by the next container of the same image.
//!
//! Mounting an overlay creates nine files in its work directory and deletes most of them, which
//! costs more than creating all of a container's namespaces.
//!
//! An overlay is reused only if its upper directory is unmodified (by nanosecond ctimes), the
//! container could not change mounts, and no process outside its Pod can hold one of its files
//! open. An idle overlay pins its image for at most `IDLE_TIMEOUT`.
//!
//! Most containers need mount points that the image lacks, such as for the service account token.
//! These are created up front so that they do not count as modifications.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Component, Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::statfs::{OVERLAYFS_SUPER_MAGIC, statfs},
};
use parking_lot::{Mutex, MutexGuard};
use piecework_fs::remove_tree;

use crate::{
    ContainerSpec, Error, Mount, SandboxSpec, clock,
    error::Context as _,
    linux::{rootless, state::directories::Directories},
    shim::rootfs::safe_path,
};

/// How long an unused overlay is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of idle overlays.
const MAX_IDLE: usize = 32;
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
/// Maximum entries in a pristine upper directory, which contains only mount points.
const MAX_ENTRIES: usize = 64;

/// The ctime, mode and owner of each entry, sorted by path.
type ChangeTimes = Vec<(PathBuf, (i64, i64), (u32, u32, u32))>;

struct PooledRootfs {
    layers: Vec<PathBuf>,
    /// Mount points created in advance.
    mount_points: Vec<String>,
    directory: PathBuf,
    /// The pristine state. If it is unknown, the rootfs is not reused.
    baseline: Option<ChangeTimes>,
    /// Shared locks that stop the image store from deleting the layers.
    _locks: Vec<File>,
    /// Identifies the current idle period, so that stale timers are ignored.
    idle_id: u64,
}

/// The overlays of one runtime.
#[derive(Default)]
pub struct RootfsPool {
    state: Mutex<RootfsPoolState>,
}

#[derive(Default)]
struct RootfsPoolState {
    idle: Vec<PooledRootfs>,
    /// Overlays in use, by directory.
    used: BTreeMap<PathBuf, PooledRootfs>,
}

impl RootfsPool {
    fn state(&self) -> MutexGuard<'_, RootfsPoolState> {
        self.state.lock()
    }

    /// Returns the directory of a mounted overlay, or `None` if the shim must mount its own.
    /// Blocking.
    ///
    /// # Errors
    ///
    /// Fails if the directories or layer locks cannot be set up, or a host-root overlay cannot be
    /// mounted.
    pub fn take(
        &self,
        directories: &Directories,
        spec: &ContainerSpec,
    ) -> Result<Option<PathBuf>, Error> {
        let uses_host_root = spec.layers.iter().any(|layer| is_host_root(layer));
        // Hooks in the host's mount namespace need the overlay to be mounted there.
        let needs_new_mount = uses_host_root || !spec.devices.hooks.is_empty();
        if !needs_new_mount && spec.security.may_mount() {
            return Ok(None);
        }
        let mount_points = list_required_mount_points(spec);
        if !needs_new_mount {
            let mut state = self.state();
            if let Some(index) = state
                .idle
                .iter()
                .position(|root| root.layers == spec.layers && root.mount_points == mount_points)
            {
                let root = state.idle.swap_remove(index);
                let directory = root.directory.clone();
                state.used.insert(directory.clone(), root);
                return Ok(Some(directory));
            }
        }
        let Some(root) = self.create(directories, &spec.layers, mount_points)? else {
            return Ok(None);
        };
        let directory = root.directory.clone();
        self.state().used.insert(directory.clone(), root);
        Ok(Some(directory))
    }

    fn create(
        &self,
        directories: &Directories,
        layers: &[PathBuf],
        mount_points: Vec<String>,
    ) -> Result<Option<PooledRootfs>, Error> {
        let directory =
            directories.roots().join(format!("prepared-{}-{}", process_token(), next_id()));
        let is_safe = |path: &Path| {
            path.to_str().is_some_and(|text| text.is_ascii() && !text.contains([',', ':', '\\']))
        };
        let mut lower: Vec<&Path> = layers.iter().rev().map(PathBuf::as_path).collect();
        let base = directories.base();
        let uses_host_root = layers.iter().any(|layer| is_host_root(layer));
        if !lower.iter().copied().chain([base.as_path()]).all(is_safe) || !is_safe(&directory) {
            // The shim works around such paths with symlinks, but cannot for the host root, which
            // contains them.
            let unsupported = || {
                Error::Unsupported(format!(
                    "this image requires an ASCII data directory path without commas, colons or \
                     backslashes: {}",
                    directory.display()
                ))
            };
            return if uses_host_root { Err(unsupported()) } else { Ok(None) };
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
        lower.push(&base);
        let lower: Vec<String> = lower.iter().map(|path| path.display().to_string()).collect();
        let (upper, work) = (directory.join(UPPER), directory.join(WORK));
        let options = format!(
            "lowerdir={},upperdir={},workdir={},volatile{}",
            lower.join(":"),
            upper.display(),
            work.display(),
            rootless::overlay_option()
        );
        if options.len() > MAX_OPTIONS_BYTES || layers.iter().any(|layer| !layer.exists()) {
            // Let the shim report the problem.
            return Ok(None);
        }
        let step = || format!("prepare a root filesystem in {}", directory.display());
        let locks = layers
            .iter()
            .filter(|layer| !is_host_root(layer))
            .map(|layer| File::open(layer).and_then(|file| file.lock_shared().map(|()| file)));
        let locks = locks.collect::<io::Result<Vec<_>>>().context(step)?;
        let mounted = directory.join(MOUNTED);
        for path in [&upper, &work, &mounted] {
            fs::create_dir_all(path).context(step)?;
        }
        fs::set_permissions(&upper, fs::Permissions::from_mode(0o755)).context(step)?;
        let result = mount(
            Some("overlay"),
            &mounted,
            Some("overlay"),
            MsFlags::empty(),
            Some(options.as_str()),
        );
        drop(host_view);
        if let Err(error) = result {
            // The kernel or filesystem lacks support. The shim retries and reports any error.
            let _ = remove_tree(&directory);
            return if uses_host_root {
                Err(io::Error::from(error)).context(step)
            } else {
                Ok(None)
            };
        }
        for mount_point in &mount_points {
            // The shim reports conflicts with files in the image.
            let _ = safe_path::create_dir_all(&mounted, Path::new(mount_point));
        }
        let baseline = if uses_host_root { None } else { read_change_times(&directory).ok() };
        Ok(Some(PooledRootfs {
            layers: layers.to_vec(),
            mount_points,
            directory,
            baseline,
            _locks: locks,
            idle_id: 0,
        }))
    }

    /// Pools or discards an overlay after all of its Pod's processes have exited. `isolated` means
    /// that no other process can hold its files open. Blocking.
    pub fn release(self: &Arc<Self>, directory: &Path, isolated: bool) {
        let pooled = self.state().used.remove(directory).filter(|_| isolated);
        let clean = pooled.filter(|root| {
            root.baseline.as_ref().is_some_and(|baseline| {
                read_change_times(directory).is_ok_and(|current| current == *baseline)
            })
        });
        if let Some(mut root) = clean {
            root.idle_id = next_id();
            let idle_id = root.idle_id;
            let mut state = self.state();
            if state.idle.len() < MAX_IDLE {
                state.idle.push(root);
                drop(state);
                self.discard_later(idle_id);
                return;
            }
        }
        discard(directory);
    }

    /// Discards the overlay if it is still idle after `IDLE_TIMEOUT`.
    fn discard_later(self: &Arc<Self>, idle_id: u64) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let pool = self.clone();
        runtime.spawn(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            if let Some(root) = pool.take_idle(idle_id) {
                let _ = tokio::task::spawn_blocking(move || discard(&root.directory)).await;
            }
        });
    }

    fn take_idle(&self, idle_id: u64) -> Option<PooledRootfs> {
        let mut state = self.state();
        let index = state.idle.iter().position(|root| root.idle_id == idle_id)?;
        Some(state.idle.swap_remove(index))
    }

    /// Discards all idle overlays. Blocking.
    pub fn discard_idle(&self) {
        let idle = std::mem::take(&mut self.state().idle);
        for root in idle {
            discard(&root.directory);
        }
    }
}

/// Creates the directories for an overlay that the shim mounts. Idempotent.
///
/// # Errors
///
/// Fails if a directory cannot be created.
pub fn create_unpooled(root: &Path) -> Result<(), Error> {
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

/// Returns whether the layer is the host's root filesystem.
///
/// Such overlays are not reused, because host files change and overlayfs caches lookups. The layer
/// is not locked either: it is never deleted, and any user could hold the lock.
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
        mount(
            Some("overlay"),
            directory,
            Some("overlay"),
            MsFlags::MS_RDONLY,
            Some(options.as_str()),
        )?;
        Ok(Some(HostRootView(directory.to_owned())))
    }
}

impl Drop for HostRootView {
    /// An overlay stacked on the view keeps it alive after the unmount.
    fn drop(&mut self) {
        if let Err(error) = umount2(&self.0, MntFlags::MNT_DETACH) {
            tracing::warn!(
                %error,
                directory = %self.0.display(),
                "failed to unmount the host root view"
            );
        }
    }
}

/// Returns a process-wide unique ID, since tests open several runtimes in one process.
fn next_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Returns a token unique to this process, so that a new rootfs never takes a name that old records
/// refer to.
fn process_token() -> i128 {
    static STARTED_AT: OnceLock<i128> = OnceLock::new();
    *STARTED_AT.get_or_init(|| clock::now().as_nanosecond())
}

/// Returns whether an exited container's rootfs might be reusable. If it contains files it is not,
/// and the shim can free the space right away.
pub fn may_be_reusable(directory: &Path) -> bool {
    let only_directories = |entries: ChangeTimes| {
        entries.iter().all(|(_, _, (mode, _, _))| mode & libc::S_IFMT == libc::S_IFDIR)
    };
    directory.join(MOUNTED).exists() && read_change_times(directory).is_ok_and(only_directories)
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

/// Returns whether the container shares no namespace, directory or device with other Pods.
/// Otherwise it could pass a rootfs fd over a Unix socket to a process that outlives the Pod.
pub fn is_isolated(sandbox: &SandboxSpec, spec: &ContainerSpec) -> bool {
    sandbox.own_network
        && !sandbox.host_pid
        && !sandbox.host_ipc
        && spec.devices.is_empty()
        && spec.mounts.iter().all(|mount| mount.pod_private)
}

/// Returns the sorted directories that the container's mounts need.
fn list_required_mount_points(spec: &ContainerSpec) -> Vec<String> {
    let is_directory = |mount: &&Mount| mount.sub_path.is_none() && mount.source.is_dir();
    let mounts = spec.mounts.iter().filter(is_directory).map(|mount| &mount.target);
    let is_safe = |mount_point: &&String| {
        !Path::new(mount_point).components().any(|part| part == Component::ParentDir)
    };
    let mut mount_points: Vec<String> =
        mounts.chain(&spec.image_volumes).filter(is_safe).cloned().collect();
    mount_points.sort();
    mount_points
}

/// Snapshots the upper and work directories. Any write to the overlay changes the result.
///
/// Entries are listed every time, because before Linux 6.13 directory ctimes have a granularity of
/// several milliseconds.
fn read_change_times(directory: &Path) -> io::Result<ChangeTimes> {
    if directory.join(VOLUMES).exists() {
        return Err(io::Error::other("a root with image volumes is never reused"));
    }
    let mut entries = Vec::new();
    let mut pending = vec![directory.join(UPPER), directory.join("work/work")];
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() && path.starts_with(directory.join(UPPER)) {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        }
        entries.push((
            path,
            (metadata.ctime(), metadata.ctime_nsec()),
            (metadata.mode(), metadata.uid(), metadata.gid()),
        ));
        if entries.len() + pending.len() > MAX_ENTRIES {
            return Err(io::Error::other("too many entries in the upper directory"));
        }
    }
    if entries.iter().all(|(_, (_, nanoseconds), _)| *nanoseconds == 0) {
        return Err(io::Error::other("the filesystem has no sub-second timestamps"));
    }
    entries.sort();
    Ok(entries)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn rootfs_with_files_is_not_reusable() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir_all(path("upper/var/run")).unwrap();
        fs::create_dir_all(path("work/work")).unwrap();
        assert!(!may_be_reusable(root.path()), "an unpooled rootfs is not reusable");
        fs::create_dir(path(MOUNTED)).unwrap();
        assert!(may_be_reusable(root.path()));
        fs::write(path("upper/var/run/file"), "").unwrap();
        assert!(!may_be_reusable(root.path()));
        assert!(!may_be_reusable(&path("gone")));
    }
}
