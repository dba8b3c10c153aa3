//! The container's mount namespace, put together by its first process: an overlay as root, `/proc`, `/dev`, `/sys`, volumes, masks.
//!
//! In: the scratch, the prepared trees, the intent; called by a process that was made with `Root::clone_flags`. Out: a process whose root
//! is the container's.
//! Never: resolves a path of the image or of a volume while the machine's files can be reached: after `pivot_root` nothing can lead out but
//! the kernel's own links to what this process has open, and those are not followed (`safe_path`).

pub(super) mod bind_mounts;
pub(super) mod devices;
pub(super) mod empty_namespace;
pub(super) mod image_volumes;
pub(crate) mod safe_path;
pub(super) mod scratch;
pub(crate) mod sub_path;

use std::{
    fs, io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
};

use nix::mount::{MsFlags, mount};

use self::{bind_mounts::Tree, devices::Devices, empty_namespace::EmptyNamespace, image_volumes::ImageVolume, scratch::Scratch};
use super::confinement;
use crate::{
    Error,
    error::Context as _,
    linux::{rootless, state::records::Intent},
    sys::mount::{self, Mounted},
};

/// Where the cgroup is shown.
const CGROUPS: &str = "/sys/fs/cgroup";

/// All that is mounted, prepared by the shim.
pub struct Root {
    /// An overlay that is mounted already; otherwise one is mounted here.
    pub prepared: Option<OwnedFd>,
    pub scratch: Scratch,
    pub volumes: Vec<Tree>,
    pub image_volumes: Vec<ImageVolume>,
    /// The `/etc` files that the Pod shares.
    pub etc: Vec<Tree>,
    pub cgroups: Vec<Tree>,
    pub devices: Devices,
    /// What the container shares with its Pod or the machine instead of having its own (such as `/dev/shm`), by target.
    pub shared: Vec<(&'static str, OwnedFd)>,
}

impl Root {
    /// None: the mount namespace begins as a copy of the machine's. An overlay that is still to be mounted needs the paths of its layers.
    fn beginning(&self) -> Option<&'static EmptyNamespace> {
        self.prepared.as_ref().and(EmptyNamespace::prepared())
    }

    /// What the process that is to `enter` has to be made with.
    pub fn clone_flags(&self) -> u64 {
        if self.beginning().is_some() { 0 } else { libc::CLONE_NEWNS as u64 }
    }

    /// Makes it the calling process's root, in a mount namespace of its own.
    /// Returns the result of `inspect_image`, which runs before anything is mounted over the image.
    pub fn enter<T>(&self, intent: &Intent, inspect_image: impl FnOnce() -> T) -> Result<T, Error> {
        let security = &intent.spec.security;
        let mount_point = match self.beginning() {
            Some(empty) => {
                empty.enter_copy().map(|()| Path::new(empty_namespace::MOUNT_POINT)).context(|| "make a mount namespace".into())?
            }
            None => &intent.mount_point,
        };
        // Nothing mounted here reaches the machine.
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)
            .context(|| "make mounts private".into())?;
        let revealing = if rootless::is_inside() { self.make_revealing(security.privileged)? } else { Vec::new() };
        let place = || format!("mount an overlay in {} (--data-dir must be on ext4, xfs, btrfs or tmpfs)", intent.mount_point.display());
        mount::attach(self.scratch.tree.as_fd(), mount_point).context(place)?;
        std::env::set_current_dir(mount_point).context(place)?;
        // The upper directory dies with the container, so it need not reach the disk (kernel 5.10; measured: 10 ms saved per container on
        // ext4).
        let overlay = &self.scratch.overlay;
        match &self.prepared {
            Some(tree) => mount::attach(tree.as_fd(), Path::new(scratch::ROOT)).context(place)?,
            None => mount_overlay(&format!("{overlay},volatile")).or_else(|_| mount_overlay(overlay)).context(place)?,
        }
        let nothing = mount::open_tree(None, Path::new(scratch::NOTHING), false).context(place)?;
        let cgroups = mount::open_tree(None, Path::new(scratch::CGROUPS), false).context(place)?;
        let mut files = Vec::new();
        for (name, target) in &self.scratch.files {
            files.push((mount::open_tree(None, name, false).context(place)?, target));
        }
        mount::pivot_root(Path::new(scratch::ROOT)).context(|| "make the overlay the root".into())?;
        // From here on every path is the container's own.
        let inspected = inspect_image();
        for (target, kind, flags, options) in confinement::MOUNTS {
            let step = || format!("mount {target}");
            make_place(target)?;
            match self.shared.iter().chain(&revealing).find(|(shared, _)| shared == target) {
                Some((_, tree)) => mount::attach(tree.as_fd(), Path::new(target)).context(step)?,
                None => base_mount(target, kind, *flags, options, security.privileged).context(step)?,
            }
        }
        self.devices.make().context(|| "make the nodes of /dev".into())?;
        show_cgroups(&self.cgroups, &cgroups, security.privileged).context(|| format!("show the cgroup at {CGROUPS}"))?;
        hide(nothing, security.privileged, security.privileged || security.unmasked_proc)?;
        let mut image_volumes = Vec::new();
        for volume in &self.image_volumes {
            if volume.populate()? {
                image_volumes.push(volume);
            }
        }
        // (tree, target, whether it is a directory, whether it may be left out)
        let files = files.iter().map(|(tree, target)| (tree.as_fd(), target.as_str(), false, true));
        let volumes = self.volumes.iter().map(|volume| (volume.tree.as_fd(), volume.target.as_str(), volume.directory, false));
        let etc = self.etc.iter().map(|file| (file.tree.as_fd(), file.target.as_str(), false, true));
        let image_volumes = image_volumes.iter().map(|volume| (volume.tree.as_fd(), volume.target.as_str(), true, true));
        let mut all: Vec<_> = image_volumes.chain(etc).chain(files).chain(volumes).collect();
        // What lies below another one comes after it, or it would be hidden. Of two at one place the volume is meant.
        all.sort_by_key(|(_, target, _, _)| Path::new(target).components().count());
        for (tree, target, directory, optional) in all {
            attach_at(tree, target, directory, optional)?;
        }
        if security.read_only_root {
            // While that can be done. Whoever enters it tells if it is not there.
            let _ = safe_path::make_directories(Path::new("/"), Path::new(&intent.spec.working_dir));
            mount::set_attributes(Mounted::Path(Path::new("/")), libc::MOUNT_ATTR_RDONLY, 0, false)
                .context(|| "make the root read-only".into())?;
        }
        Ok(inspected)
    }
}

impl Root {
    /// Without root, `/proc` and `/sys` can be mounted only where others of their kind are in sight: before the machine's root is left.
    fn make_revealing(&self, privileged: bool) -> Result<Vec<(&'static str, OwnedFd)>, Error> {
        let mut made = Vec::new();
        let data = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOEXEC;
        let read_only = if privileged { 0 } else { libc::MOUNT_ATTR_RDONLY };
        for (target, kind, attributes) in [("/proc", "proc", data), ("/sys", "sysfs", data | read_only)] {
            if !self.shared.iter().any(|(shared, _)| *shared == target) {
                let tree = mount::new_filesystem(kind, &[], attributes).context(|| format!("mount {target} without root"))?;
                made.push((target, tree));
            }
        }
        Ok(made)
    }
}

fn mount_overlay(options: &str) -> nix::Result<()> {
    mount(Some("overlay"), scratch::ROOT, Some("overlay"), MsFlags::empty(), Some(options))
}

/// The directory for a base mount. An image must not lead `/proc` elsewhere: what is hidden there would not be where it is looked for.
fn make_place(target: &str) -> Result<(), Error> {
    let step = || format!("make {target}");
    match fs::symlink_metadata(target) {
        Ok(metadata) if metadata.is_dir() => Ok(()),
        Ok(_) => Err(Error::Failed(format!("mount {target}: the image has something else than a directory there"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::create_dir(target).context(step),
        Err(error) => Err(error).context(step),
    }
}

fn base_mount(target: &str, kind: &str, flags: MsFlags, options: &str, privileged: bool) -> nix::Result<()> {
    let flags = if privileged { flags & !MsFlags::MS_RDONLY } else { flags };
    let mount = |options: &str| mount(Some(kind), target, Some(kind), flags, Some(options).filter(|options| !options.is_empty()));
    match mount(options) {
        // A user namespace need not have the group of terminals.
        Err(nix::errno::Errno::EINVAL) if options.contains(confinement::TERMINALS_GROUP) => {
            mount(&options.replace(confinement::TERMINALS_GROUP, ""))
        }
        result => result,
    }
}

/// v2: one tree. v1: a directory for each controller in `top`, which is empty.
fn show_cgroups(cgroups: &[Tree], top: &OwnedFd, privileged: bool) -> io::Result<()> {
    let flags = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOEXEC;
    match cgroups {
        [only] if only.target.is_empty() => mount::attach(only.tree.as_fd(), Path::new(CGROUPS))?,
        several => {
            mount::attach(top.as_fd(), Path::new(CGROUPS))?;
            for controller in several {
                let target = Path::new(CGROUPS).join(&controller.target);
                fs::create_dir(&target)?;
                mount::attach(controller.tree.as_fd(), &target)?;
            }
            // Where the machine has both in one tree, as with systemd, some programs know it only by this name.
            if Path::new(CGROUPS).join("cpu/cpuacct.usage").exists() {
                std::os::unix::fs::symlink("cpu", Path::new(CGROUPS).join("cpu,cpuacct"))?;
            }
        }
    }
    // With write access root inside could lift its limits.
    let read_only = if privileged { 0 } else { libc::MOUNT_ATTR_RDONLY };
    mount::set_attributes(Mounted::Path(Path::new(CGROUPS)), flags | read_only, 0, true)
}

fn make_directory(path: &Path) -> io::Result<OwnedFd> {
    let root = Path::new("/");
    safe_path::make_directories(root, path)?;
    safe_path::find(root, path)
}

/// Hides what shows or changes the machine. `nothing`: an empty directory.
fn hide(nothing: OwnedFd, open_sys: bool, open_proc: bool) -> Result<(), Error> {
    let shown = |path: &str| if path.starts_with("/proc/") { open_proc } else { open_sys };
    mount::set_attributes(Mounted::Tree(nothing.as_fd()), libc::MOUNT_ATTR_RDONLY, 0, false).context(|| "prepare masks".into())?;
    let mut nothing = Some(nothing);
    let mut covered: Option<&str> = None;
    for path in confinement::MASKED_PATHS.iter().filter(|path| !shown(path)) {
        let step = || format!("hide {path}");
        let metadata = match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            result => result.context(step)?,
        };
        if metadata.is_dir() {
            match (covered, nothing.take()) {
                (None, Some(tree)) => {
                    mount::attach(tree.as_fd(), Path::new(path)).context(step)?;
                    covered = Some(path);
                }
                (first, _) => bind(first.unwrap_or(path), path).context(step)?,
            }
        } else {
            bind("/dev/null", path).context(step)?;
        }
    }
    for path in confinement::READ_ONLY_PATHS.iter().filter(|path| !shown(path)) {
        let step = || format!("make {path} read-only");
        match bind(path, path) {
            Err(nix::errno::Errno::ENOENT) => continue,
            result => result.context(step)?,
        }
        mount::set_attributes(Mounted::Path(Path::new(path)), libc::MOUNT_ATTR_RDONLY, 0, true).context(step)?;
    }
    Ok(())
}

fn bind(source: &str, target: &str) -> nix::Result<()> {
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
}

/// Where a path leads whose last part may be a link to something that does not exist.
fn follow(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..safe_path::MAX_LINKS {
        match fs::read_link(&path) {
            Ok(target) => path = path.parent().unwrap_or(Path::new("/")).join(target),
            // No link, or nothing at all.
            Err(_) => return Ok(path),
        }
    }
    Err(io::Error::from_raw_os_error(libc::ELOOP))
}

/// Attaches a tree inside, making the place where it is missing.
/// `optional`: it is left out where a read-only volume has no place for it.
fn attach_at(tree: BorrowedFd<'_>, target: &str, directory: bool, optional: bool) -> Result<(), Error> {
    let step = || format!("mount {target}");
    let path = Path::new(target);
    if !path.is_absolute() {
        return Err(Error::Failed(format!("mount {target}: not an absolute path")));
    }
    let place = match find_or_make(path, directory) {
        Err(error) if optional && error.kind() == io::ErrorKind::ReadOnlyFilesystem => return Ok(()),
        result => result.context(step)?,
    };
    // What its name did not say (`bind_mounts::refuse_proc`).
    let real = fs::read_link(format!("/proc/self/fd/{}", place.as_raw_fd())).context(step)?;
    if real.starts_with("/proc") && !path.starts_with("/proc") {
        return Err(Error::Failed(format!("{target:?} cannot be a mount point: it leads into /proc")));
    }
    mount::attach_to(tree, place.as_fd()).context(step)
}

fn find_or_make(path: &Path, directory: bool) -> io::Result<OwnedFd> {
    let root = Path::new("/");
    match safe_path::find(root, path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        result => return result,
    }
    // A link of the image that leads nowhere yet, as `/etc/resolv.conf` often is.
    let path = &follow(path)?;
    if directory {
        return make_directory(path);
    }
    if let Some(parent) = path.parent() {
        safe_path::make_directories(root, parent)?;
    }
    safe_path::make_file(root, path)?;
    safe_path::find(root, path)
}
