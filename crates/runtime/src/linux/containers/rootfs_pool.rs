//! Root filesystems prepared ahead: overlays that are mounted once and used again by the next container of the same image if the last one
//! wrote nothing to it.
//!
//! In: layers; containers that come and go. Out: a mounted overlay for each, with nothing of another container in it.
//! Never: gives an overlay to a second container if anything in its upper directory was touched at all (change times tell, to the
//! nanosecond), if a container had the right to change the mount itself, or if somebody outside its Pod may still hold a file of it open;
//! keeps an image from being deleted for longer than `IDLE`.
//!
//! Nearly every container mounts something where its image has no directory (its Pod's token). Those directories are made ahead, too: made
//! by the shim, they would count as written.
//!
//! Making an overlay makes nine files in its work directory and deletes most of them again, which costs more than all namespaces of a
//! container.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Component, Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::statfs::{OVERLAYFS_SUPER_MAGIC, statfs},
};

use crate::{
    ContainerSpec, Error, Mount, SandboxSpec, clock,
    error::Context as _,
    linux::{rootless, state::directories::Directories},
    shim::rootfs::safe_path,
};
use piecework_fs::remove_tree;

/// How long an overlay that nobody uses is kept.
const IDLE: Duration = Duration::from_secs(5);
/// Overlays that wait for a container; more are not kept.
const MAX_IDLE: usize = 32;
/// Longest option string: the kernel takes a page with all options.
const MAX_OPTIONS_BYTES: usize = 3500;
/// Inside a root's directory: where the overlay is mounted.
pub const MOUNTED: &str = "mounted";
/// Inside: what the container writes.
pub const UPPER: &str = "upper";
/// Inside: what the overlay needs beside that.
pub const WORK: &str = "work";
/// Inside: the volumes that the image declares.
pub const VOLUMES: &str = "volumes";
/// Inside, while the overlay is mounted.
const SHOWN: &str = "shown";
/// What an overlay may have in its upper directory when it is new; there are only directories for mounts.
const MAX_ENTRIES: usize = 64;

/// When each file and directory was changed, its mode and its owner, in the order of their paths.
type ChangeTimes = Vec<(PathBuf, (i64, i64), (u32, u32, u32))>;

struct Prepared {
    layers: Vec<PathBuf>,
    /// Directories that were made for mounts.
    places: Vec<String>,
    directory: PathBuf,
    /// None: it is not known, so the root is not used again.
    untouched: Option<ChangeTimes>,
    /// Shared locks: the image store deletes no layer that somebody has locked.
    _locks: Vec<File>,
    /// Which time it waits for a container.
    waiting: u64,
}

/// The overlays of one runtime.
#[derive(Default)]
pub struct Roots {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    idle: Vec<Prepared>,
    /// By directory.
    used: BTreeMap<PathBuf, Prepared>,
}

impl Roots {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The directory of an overlay for this container, or `None`: it gets one that its shim makes. Blocks.
    pub fn take(&self, directories: &Directories, spec: &ContainerSpec) -> Result<Option<PathBuf>, Error> {
        let machine = spec.layers.iter().any(|layer| is_machine(layer));
        if !machine && spec.security.may_mount() {
            return Ok(None);
        }
        let places = places(spec);
        if !machine {
            let mut state = self.state();
            if let Some(index) = state.idle.iter().position(|root| root.layers == spec.layers && root.places == places) {
                let root = state.idle.swap_remove(index);
                let directory = root.directory.clone();
                state.used.insert(directory.clone(), root);
                return Ok(Some(directory));
            }
        }
        let Some(root) = self.make(directories, &spec.layers, places)? else { return Ok(None) };
        let directory = root.directory.clone();
        self.state().used.insert(directory.clone(), root);
        Ok(Some(directory))
    }

    fn make(&self, directories: &Directories, layers: &[PathBuf], places: Vec<String>) -> Result<Option<Prepared>, Error> {
        let directory = directories.roots().join(format!("prepared-{}-{}", process(), number()));
        let plain = |path: &Path| path.to_str().is_some_and(|text| text.is_ascii() && !text.contains([',', ':', '\\']));
        let mut lower: Vec<&Path> = layers.iter().rev().map(PathBuf::as_path).collect();
        let base = directories.base();
        let machine = layers.iter().any(|layer| is_machine(layer));
        if !lower.iter().copied().chain([base.as_path()]).all(plain) || !plain(&directory) {
            // The shim has links for such names, but the machine's root lies above them.
            let odd = || Error::Unsupported(format!("this image needs a data directory with a plain name, not {}", directory.display()));
            return if machine { Err(odd()) } else { Ok(None) };
        }
        let through = directory.join(SHOWN);
        let shown = if machine { Shown::mount(&through, &lower).context(|| "show this machine's root filesystem".into())? } else { None };
        if shown.is_some() {
            lower = vec![&through];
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
            // The shim can say what is missing.
            return Ok(None);
        }
        let step = || format!("prepare a root filesystem in {}", directory.display());
        let locks = layers
            .iter()
            .filter(|layer| !is_machine(layer))
            .map(|layer| File::open(layer).and_then(|file| file.lock_shared().map(|()| file)));
        let locks = locks.collect::<io::Result<Vec<_>>>().context(step)?;
        let mounted = directory.join(MOUNTED);
        for path in [&upper, &work, &mounted] {
            fs::create_dir_all(path).context(step)?;
        }
        fs::set_permissions(&upper, fs::Permissions::from_mode(0o755)).context(step)?;
        let made = mount(Some("overlay"), &mounted, Some("overlay"), MsFlags::empty(), Some(options.as_str()));
        drop(shown);
        if let Err(error) = made {
            // An older kernel, or a filesystem that cannot: the shim tries, and tells.
            let _ = remove_tree(&directory);
            return if machine { Err(io::Error::from(error)).context(step) } else { Ok(None) };
        }
        for place in &places {
            // Where the image has something else, the shim finds out, and says so.
            let _ = safe_path::make_directories(&mounted, Path::new(place));
        }
        let untouched = if machine { None } else { change_times(&directory).ok() };
        Ok(Some(Prepared { layers: layers.to_vec(), places, directory, untouched, _locks: locks, waiting: 0 }))
    }

    /// Takes an overlay back whose Pod has ended with all its processes. `secluded`: nobody else can hold a file of it open. Blocks.
    pub fn give_back(self: &Arc<Self>, directory: &Path, secluded: bool) {
        let known = self.state().used.remove(directory).filter(|_| secluded);
        let clean =
            known.filter(|root| root.untouched.as_ref().is_some_and(|before| change_times(directory).is_ok_and(|now| now == *before)));
        if let Some(mut root) = clean {
            root.waiting = number();
            let waiting = root.waiting;
            let mut state = self.state();
            if state.idle.len() < MAX_IDLE {
                state.idle.push(root);
                drop(state);
                self.discard_later(waiting);
                return;
            }
        }
        discard(directory);
    }

    /// An overlay that still waits after a while goes.
    fn discard_later(self: &Arc<Self>, waiting: u64) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let roots = self.clone();
        runtime.spawn(async move {
            tokio::time::sleep(IDLE).await;
            if let Some(root) = roots.take_idle(waiting) {
                let _ = tokio::task::spawn_blocking(move || discard(&root.directory)).await;
            }
        });
    }

    fn take_idle(&self, waiting: u64) -> Option<Prepared> {
        let mut state = self.state();
        let index = state.idle.iter().position(|root| root.waiting == waiting)?;
        Some(state.idle.swap_remove(index))
    }

    /// Lets go of all that wait. Blocks.
    pub fn discard_idle(&self) {
        let idle = std::mem::take(&mut self.state().idle);
        for root in idle {
            discard(&root.directory);
        }
    }
}

/// The directories of a root whose overlay the shim makes. Idempotent.
pub fn make_own(root: &Path) -> Result<(), Error> {
    fs::create_dir_all(root).context(|| format!("make {}", root.display()))?;
    for (name, mode) in [(UPPER, 0o755), (WORK, 0o700)] {
        let path = root.join(name);
        let step = || format!("make {}", path.display());
        match fs::create_dir(&path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error).context(step),
            _ => {}
        }
        // The upper directory is the root directory that the container sees.
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).context(step)?;
    }
    Ok(())
}

/// Whether this layer is the machine's own root filesystem. Its files change, and an overlay that is mounted remembers what it found where.
/// Nobody deletes it, so it is not locked: everybody could hold the lock.
pub fn is_machine(layer: &Path) -> bool {
    layer == Path::new("/")
}

/// Shows the machine's root through an overlay of its own, because an upper directory must not lie below a lower one.
struct Shown(PathBuf);

impl Shown {
    /// None: the machine's root is an overlay itself, on which another one may lie once; its data lies on another filesystem then.
    fn mount(directory: &Path, lower: &[&Path]) -> io::Result<Option<Self>> {
        if statfs("/")?.filesystem_type() == OVERLAYFS_SUPER_MAGIC {
            return Ok(None);
        }
        let lower: Vec<String> = lower.iter().map(|path| path.display().to_string()).collect();
        fs::create_dir_all(directory)?;
        let options = format!("lowerdir={}", lower.join(":"));
        mount(Some("overlay"), directory, Some("overlay"), MsFlags::MS_RDONLY, Some(options.as_str()))?;
        Ok(Some(Shown(directory.to_owned())))
    }
}

impl Drop for Shown {
    /// Whatever lies on it keeps it.
    fn drop(&mut self) {
        if let Err(error) = umount2(&self.0, MntFlags::MNT_DETACH) {
            tracing::warn!(%error, directory = %self.0.display(), "cannot unmount");
        }
    }
}

/// Never the same twice in this process, which tests open several runtimes in.
fn number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Names this process among all that ever make roots here: records of containers name roots that are gone already.
fn process() -> i128 {
    static BEGUN: OnceLock<i128> = OnceLock::new();
    *BEGUN.get_or_init(|| clock::now().as_nanosecond())
}

/// Whether another container may get the root of one that has ended, as far as its shim can tell. With files in it, it certainly may not,
/// and need not take up room until the Pod is gone.
pub fn may_serve_again(directory: &Path) -> bool {
    let only_directories = |found: ChangeTimes| found.iter().all(|(_, _, (mode, _, _))| mode & libc::S_IFMT == libc::S_IFDIR);
    directory.join(MOUNTED).exists() && change_times(directory).is_ok_and(only_directories)
}

/// Unmounts and deletes. What is still in use elsewhere (a mount namespace that is just going away) stays until the next start.
pub fn discard(directory: &Path) {
    for mounted in [MOUNTED, SHOWN] {
        match umount2(&directory.join(mounted), MntFlags::MNT_DETACH) {
            Ok(()) | Err(nix::errno::Errno::EINVAL | nix::errno::Errno::ENOENT) => {}
            Err(error) => tracing::warn!(%error, directory = %directory.display(), "cannot unmount a root filesystem"),
        }
    }
    if let Err(error) = remove_tree(directory)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, directory = %directory.display(), "cannot delete a root filesystem; the next start tries again");
    }
}

/// Whether no program of another Pod can be where this container is: over a Unix socket in a shared directory, or in a shared namespace, it
/// could hand out a file of its root, or of that of another container of its Pod, which stays open after their end.
pub fn is_secluded(sandbox: &SandboxSpec, spec: &ContainerSpec) -> bool {
    sandbox.own_network && !sandbox.host_pid && !sandbox.host_ipc && spec.mounts.iter().all(|mount| mount.of_pod)
}

/// Directories that the container's mounts need, sorted.
fn places(spec: &ContainerSpec) -> Vec<String> {
    let is_directory = |mount: &&Mount| mount.sub_path.is_none() && mount.source.is_dir();
    let mounts = spec.mounts.iter().filter(is_directory).map(|mount| &mount.target);
    let plain = |place: &&String| !Path::new(place).components().any(|part| part == Component::ParentDir);
    let mut places: Vec<String> = mounts.chain(&spec.image_volumes).filter(plain).cloned().collect();
    places.sort();
    places
}

/// Whatever is written to an overlay changes one of these: what is in its upper directory already, or the work directory on the way there.
/// Entries are listed anew each time: before Linux 6.13 the change times of a directory stand still for some milliseconds.
fn change_times(directory: &Path) -> io::Result<ChangeTimes> {
    if directory.join(VOLUMES).exists() {
        return Err(io::Error::other("a root with image volumes is never reused"));
    }
    let mut found = Vec::new();
    let mut waiting = vec![directory.join(UPPER), directory.join("work/work")];
    while let Some(path) = waiting.pop() {
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() && path.starts_with(directory.join(UPPER)) {
            for entry in fs::read_dir(&path)? {
                waiting.push(entry?.path());
            }
        }
        found.push((path, (metadata.ctime(), metadata.ctime_nsec()), (metadata.mode(), metadata.uid(), metadata.gid())));
        if found.len() + waiting.len() > MAX_ENTRIES {
            return Err(io::Error::other("a container has written a lot"));
        }
    }
    if found.iter().all(|(_, (_, nanoseconds), _)| *nanoseconds == 0) {
        return Err(io::Error::other("this filesystem has only whole seconds"));
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn what_has_files_in_it_serves_nobody_again() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        fs::create_dir_all(at("upper/var/run")).unwrap();
        fs::create_dir_all(at("work/work")).unwrap();
        assert!(!may_serve_again(root.path()), "its shim made it");
        fs::create_dir(at(MOUNTED)).unwrap();
        assert!(may_serve_again(root.path()));
        fs::write(at("upper/var/run/file"), "").unwrap();
        assert!(!may_serve_again(root.path()));
        assert!(!may_serve_again(&at("gone")));
    }
}
