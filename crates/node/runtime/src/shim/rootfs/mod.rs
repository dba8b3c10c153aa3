//! Builds the container's mount namespace: the overlay root, `/proc`, `/dev`, `/sys`, volumes and
//! masked paths.
//!
//! Image and volume paths are resolved only after changing the root. Magic links are then the only
//! way out, and `safe_path` does not follow them.

pub(super) mod bind_mounts;
pub mod caller_directory;
mod deferred_pivot;
pub(super) mod device_mounts;
pub(crate) mod device_nodes;
pub(super) mod devices;
pub(super) mod empty_namespace;
mod id_mapping;
pub(super) mod image_volumes;
mod mounted_images;
pub(super) mod scratch;
pub(crate) mod sub_path;

use std::{
    fs, io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
};

use rustix::{
    io::Errno,
    mount::{MountFlags, MountPropagationFlags, mount_bind_recursive, mount_change},
};

use self::{
    bind_mounts::BindMount, deferred_pivot::DeferredPivot, device_nodes::ResolvedNode,
    devices::Devices, empty_namespace::EmptyNamespace, image_volumes::ImageVolume,
    scratch::Scratch,
};
use super::{
    lent_nodes::LentNodes, pid_range, process::user::ResolvedUser, user_namespace::UserNamespace,
};
use crate::{
    Error,
    error::Context as _,
    host::{confinement, rootless},
    mounts::mount_filesystem,
    safe_path,
    state::records::StartIntent,
    sys::mount::{self, MountRef},
};

/// The cgroup mount point in the container.
const CGROUPS: &str = "/sys/fs/cgroup";

/// A container's mounts, prepared by the shim.
pub struct Rootfs {
    /// An already mounted overlay. Without one, `enter` mounts it.
    pub prepared: Option<OwnedFd>,
    pub scratch: Scratch,
    pub volumes: Vec<BindMount>,
    /// Whether `enter` has to mount further images as volumes.
    pub mounts_images: bool,
    pub image_volumes: Vec<ImageVolume>,
    /// The `/etc` files that the Pod shares.
    pub etc: Vec<BindMount>,
    pub cgroups: Vec<BindMount>,
    pub devices: Devices,
    /// The nodes of the allocated devices.
    pub device_nodes: Vec<ResolvedNode>,
    pub lent_nodes: Option<LentNodes>,
    pub device_mounts: Vec<BindMount>,
    /// Where the container's hooks find the rootfs, if it has any.
    pub hook_root: Option<PathBuf>,
    /// Mounts shared with the Pod or the host, such as `/dev/shm`, by target.
    pub shared: Vec<(&'static str, OwnedFd)>,
    /// The Pod's user namespace, if it has one.
    pub users: Option<UserNamespace>,
}

impl Rootfs {
    /// Returns the template namespace, or `None` to copy the host's. Mounting a new overlay needs
    /// the host paths of its layers, and hooks are host programs.
    fn template(&self) -> Option<&'static EmptyNamespace> {
        let needs_host = self.hook_root.is_some() || self.mounts_images;
        self.prepared.as_ref().and(EmptyNamespace::get()).filter(|_| !needs_host)
    }

    /// Returns the clone flags for the process that calls `enter`.
    pub fn clone_flags(&self) -> u64 {
        if self.template().is_some() { 0 } else { libc::CLONE_NEWNS as u64 }
    }

    /// Sets up the mounts in a private mount namespace and pivots into the rootfs.
    ///
    /// Returns the result of `resolve_user`, which runs before anything is mounted over the image.
    /// With a `hook_root`, `run_hooks` runs between the mounts and the pivot. The PID namespace
    /// continues at `first_pid`, if that is given.
    pub fn enter(
        &self,
        intent: &StartIntent,
        first_pid: Option<u32>,
        resolve_user: impl FnOnce() -> Option<ResolvedUser>,
        run_hooks: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Option<ResolvedUser>, Error> {
        let security = &intent.spec.security;
        let mount_point = match self.template() {
            Some(empty) => empty
                .enter_copy()
                .map(|()| Path::new(empty_namespace::MOUNT_POINT))
                .context(|| "create a mount namespace".into())?,
            None => &intent.mount_point,
        };
        // Stop mounts from propagating to the host.
        mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)
            .context(|| "make mounts private".into())?;
        if let Some(users) = &self.users {
            id_mapping::map_rootfs(users, intent, self)?;
        }
        let kernel_mounts = if rootless::is_active() {
            self.create_proc_and_sys(security.privileged)?
        } else {
            Vec::new()
        };
        let overlay_step = || {
            format!(
                "mount an overlay in {} (--data-dir must be on ext4, xfs, btrfs or tmpfs; \
                 see `piecework doctor`)",
                intent.mount_point.display()
            )
        };
        mount::attach(self.scratch.tree.as_fd(), mount_point).context(overlay_step)?;
        std::env::set_current_dir(mount_point).context(overlay_step)?;
        // The upper directory is discarded with the container, so skip syncing it. `volatile`
        // (Linux 5.10) saves about 10 ms per container on ext4.
        let overlay = &self.scratch.overlay_options;
        match &self.prepared {
            Some(tree) => {
                mount::attach(tree.as_fd(), Path::new(scratch::ROOT)).context(overlay_step)?
            }
            None => mount_overlay(&format!("{overlay},volatile"))
                .or_else(|_| mount_overlay(overlay))
                .context(overlay_step)?,
        }
        let images = mounted_images::open_all(&intent.spec.mounts, self.users.as_ref())?;
        let empty_dir =
            mount::open_tree(None, Path::new(scratch::EMPTY), false).context(overlay_step)?;
        let cgroups =
            mount::open_tree(None, Path::new(scratch::CGROUPS), false).context(overlay_step)?;
        let mut files = Vec::new();
        for (name, target) in &self.scratch.files {
            files.push((mount::open_tree(None, name, false).context(overlay_step)?, target));
        }
        let deferred_pivot = match &self.hook_root {
            Some(root) => DeferredPivot::begin(Path::new(scratch::ROOT), root).map(Some),
            None => mount::pivot_root(Path::new(scratch::ROOT)).map(|()| None),
        }
        .context(|| "pivot into the rootfs".into())?;
        // From here on, all paths resolve inside the container.
        let user = resolve_user();
        if let Some(users) = &self.users {
            users.set_file_owner()?;
        }
        for (target, kind, flags, options) in confinement::MOUNTS {
            let step = || format!("mount {target}");
            ensure_mount_point(target)?;
            match self.shared.iter().chain(&kernel_mounts).find(|(shared, _)| shared == target) {
                Some((_, tree)) => mount::attach(tree.as_fd(), Path::new(target)).context(step)?,
                None => {
                    let gids = self.users.as_ref().map(|users| users.gids);
                    let options = confinement::map_tty_group(options, gids);
                    mount_base(target, kind, *flags, &options, security.privileged).context(step)?
                }
            }
        }
        // The host's `/proc/sys` can be read-only, and the container's is about to be.
        if let Some(pid) = first_pid {
            pid_range::continue_at(pid).context(|| "set the container's next PID".into())?;
        }
        self.devices.populate().context(|| "populate /dev".into())?;
        mount_cgroups(&self.cgroups, &cgroups, security.privileged)
            .context(|| format!("mount cgroups at {CGROUPS}"))?;
        mask_paths(empty_dir, security.privileged, security.privileged || security.unmasked_proc)?;
        // Do this before mounting volumes, so that no node is created in one.
        let owner = user.as_ref().map_or((0, 0), |user| (user.uid, user.gid));
        for node in &self.device_nodes {
            node.create(owner, &intent.sandbox, self.lent_nodes.as_ref())?;
        }
        let mut image_volumes = Vec::new();
        for volume in &self.image_volumes {
            if volume.populate()? {
                image_volumes.push(volume);
            }
        }
        let confined = self.users.as_ref().filter(|users| users.has_account());
        let mut finish_pivot = deferred_pivot.map(|pivot| || pivot.finish(run_hooks));
        if confined.is_some() {
            self.disable_image_devices().context(|| "disable the image's devices".into())?;
            for mount in &self.device_mounts {
                attach_at(mount.tree.as_fd(), &mount.target, mount.is_directory, false, None)?;
            }
            // Hooks write to the container as the host's root, so they must not see its host paths.
            finish_pivot.take().map_or(Ok(()), |finish| finish())?;
        }
        let device_mounts = self.device_mounts.iter().filter(|_| confined.is_none());
        // (tree, target, whether it is a directory, whether it may be left out)
        let files = files.iter().map(|(tree, target)| (tree.as_fd(), target.as_str(), false, true));
        let volumes = self.volumes.iter().chain(&images).chain(device_mounts).map(|volume| {
            (volume.tree.as_fd(), volume.target.as_str(), volume.is_directory, false)
        });
        let etc =
            self.etc.iter().map(|file| (file.tree.as_fd(), file.target.as_str(), false, true));
        let image_volumes = image_volumes
            .iter()
            .map(|volume| (volume.tree.as_fd(), volume.target.as_str(), true, true));
        let mut mounts: Vec<_> = image_volumes.chain(etc).chain(files).chain(volumes).collect();
        // Mount parents before children. The sort is stable, so a volume wins over other mounts at
        // the same target.
        mounts.sort_by_key(|(_, target, _, _)| Path::new(target).components().count());
        for (tree, target, is_directory, optional) in mounts {
            attach_at(tree, target, is_directory, optional, confined)?;
        }
        finish_pivot.map_or(Ok(()), |finish| finish())?;
        caller_directory::protect_parents(&intent.spec, user.as_ref())
            .context(|| "make the parents of the working directory read-only".into())?;
        if security.read_only_root {
            // Create the working directory while the root is writable. A failure is reported when
            // entering it.
            let _ = open_or_create(Path::new(&intent.spec.working_dir), true, confined);
            mount::set_attributes(
                MountRef::Path(Path::new("/")),
                libc::MOUNT_ATTR_RDONLY,
                0,
                false,
            )
            .context(|| "make the root read-only".into())?;
        }
        Ok(user)
    }
}

impl Rootfs {
    /// The container could pass a directory to its account's shell, which no cgroup keeps from
    /// opening a device node in it.
    fn disable_image_devices(&self) -> io::Result<()> {
        let volumes = self.image_volumes.iter().map(|volume| MountRef::Tree(volume.tree.as_fd()));
        volumes
            .chain([MountRef::Path(Path::new("/"))])
            .try_for_each(|tree| mount::set_attributes(tree, libc::MOUNT_ATTR_NODEV, 0, false))
    }

    /// Creates `/proc` and `/sys` before `pivot_root`. A user namespace may mount them only while
    /// existing instances are fully visible.
    fn create_proc_and_sys(&self, privileged: bool) -> Result<Vec<(&'static str, OwnedFd)>, Error> {
        let mut mounts = Vec::new();
        let data = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOEXEC;
        let read_only = if privileged { 0 } else { libc::MOUNT_ATTR_RDONLY };
        for (target, kind, attributes) in
            [("/proc", "proc", data), ("/sys", "sysfs", data | read_only)]
        {
            if !self.shared.iter().any(|(shared, _)| *shared == target) {
                let tree = mount::create_filesystem(kind, &[], attributes)
                    .context(|| format!("mount {target} in rootless mode"))?;
                mounts.push((target, tree));
            }
        }
        Ok(mounts)
    }
}

fn mount_overlay(options: &str) -> rustix::io::Result<()> {
    mount_filesystem("overlay", scratch::ROOT, MountFlags::empty(), options)
}

/// Ensures that a base mount's target is a real directory. A symlinked `/proc` would defeat
/// masking.
fn ensure_mount_point(target: &str) -> Result<(), Error> {
    let step = || format!("create {target}");
    match fs::symlink_metadata(target) {
        Ok(metadata) if metadata.is_dir() => Ok(()),
        Ok(_) => Err(Error::Failed(format!("mount {target}: not a directory in the image"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            fs::create_dir(target).context(step)
        }
        Err(error) => Err(error).context(step),
    }
}

fn mount_base(
    target: &str,
    kind: &str,
    flags: MountFlags,
    options: &str,
    privileged: bool,
) -> rustix::io::Result<()> {
    let flags = if privileged { flags & !MountFlags::RDONLY } else { flags };
    let mount = |options: &str| mount_filesystem(kind, target, flags, options);
    match mount(options) {
        // The `tty` group may be unmapped in a user namespace.
        Err(Errno::INVAL) if options.contains(confinement::TTY_GROUP_OPTION) => {
            mount(&options.replace(confinement::TTY_GROUP_OPTION, ""))
        }
        result => result,
    }
}

/// Mounts the v2 cgroup, or each v1 controller under the empty directory `top`.
fn mount_cgroups(cgroups: &[BindMount], top: &OwnedFd, privileged: bool) -> io::Result<()> {
    let flags = libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOEXEC;
    match cgroups {
        [unified] if unified.target.is_empty() => {
            mount::attach(unified.tree.as_fd(), Path::new(CGROUPS))?
        }
        controllers => {
            mount::attach(top.as_fd(), Path::new(CGROUPS))?;
            for controller in controllers {
                let target = Path::new(CGROUPS).join(&controller.target);
                fs::create_dir(&target)?;
                mount::attach(controller.tree.as_fd(), &target)?;
            }
            // If the host co-mounts both, as systemd does, some programs expect this name.
            if Path::new(CGROUPS).join("cpu/cpuacct.usage").exists() {
                std::os::unix::fs::symlink("cpu", Path::new(CGROUPS).join("cpu,cpuacct"))?;
            }
        }
    }
    // With write access, root in the container could raise its own limits.
    let read_only = if privileged { 0 } else { libc::MOUNT_ATTR_RDONLY };
    mount::set_attributes(MountRef::Path(Path::new(CGROUPS)), flags | read_only, 0, true)
}

fn create_directory(path: &Path) -> io::Result<OwnedFd> {
    let root = Path::new("/");
    safe_path::create_dir_all(root, path)?;
    safe_path::open_path(root, path)
}

/// Applies the masked and read-only paths. Directories are masked with `empty_dir`.
fn mask_paths(empty_dir: OwnedFd, unmask_sys: bool, unmask_proc: bool) -> Result<(), Error> {
    let is_unmasked =
        |path: &str| if path.starts_with("/proc/") { unmask_proc } else { unmask_sys };
    mount::set_attributes(MountRef::Tree(empty_dir.as_fd()), libc::MOUNT_ATTR_RDONLY, 0, false)
        .context(|| "prepare masks".into())?;
    let mut empty_dir = Some(empty_dir);
    let mut first_mask: Option<&str> = None;
    for path in confinement::MASKED_PATHS.iter().filter(|path| !is_unmasked(path)) {
        let step = || format!("mask {path}");
        let metadata = match fs::symlink_metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            result => result.context(step)?,
        };
        if metadata.is_dir() {
            match (first_mask, empty_dir.take()) {
                (None, Some(tree)) => {
                    mount::attach(tree.as_fd(), Path::new(path)).context(step)?;
                    first_mask = Some(path);
                }
                (first, _) => mount_bind_recursive(first.unwrap_or(path), *path).context(step)?,
            }
        } else {
            mount_bind_recursive("/dev/null", *path).context(step)?;
        }
    }
    for path in confinement::READ_ONLY_PATHS.iter().filter(|path| !is_unmasked(path)) {
        let step = || format!("make {path} read-only");
        match mount_bind_recursive(*path, *path) {
            Err(Errno::NOENT) => continue,
            result => result.context(step)?,
        }
        mount::set_attributes(MountRef::Path(Path::new(path)), libc::MOUNT_ATTR_RDONLY, 0, true)
            .context(step)?;
    }
    Ok(())
}

/// Resolves a final path component that may be a dangling symlink.
fn resolve_symlink(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..safe_path::MAX_LINKS {
        match fs::read_link(&path) {
            Ok(target) => path = path.parent().unwrap_or(Path::new("/")).join(target),
            // Not a symlink, or missing.
            Err(_) => return Ok(path),
        }
    }
    Err(io::Error::from_raw_os_error(libc::ELOOP))
}

/// Attaches a mount, creating its mount point if needed. An `optional` mount is skipped if that
/// fails on a read-only volume. The target is resolved with the permissions of `users`, if given.
fn attach_at(
    tree: BorrowedFd<'_>,
    target: &str,
    is_directory: bool,
    optional: bool,
    users: Option<&UserNamespace>,
) -> Result<(), Error> {
    let step = || format!("mount {target}");
    let path = Path::new(target);
    if !path.is_absolute() {
        return Err(Error::Failed(format!("mount {target}: not an absolute path")));
    }
    let mount_point = match open_or_create(path, is_directory, users) {
        Err(error) if optional && error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
            return Ok(());
        }
        result => result.context(step)?,
    };
    // Catch symlinks into `/proc`, which `bind_mounts::check_proc_mount` cannot see.
    let resolved =
        fs::read_link(format!("/proc/self/fd/{}", mount_point.as_raw_fd())).context(step)?;
    if resolved.starts_with("/proc") && !path.starts_with("/proc") {
        return Err(Error::Failed(format!(
            "{target:?} cannot be a mount point: it resolves into /proc"
        )));
    }
    mount::attach_to(tree, mount_point.as_fd()).context(step)
}

fn open_or_create(
    path: &Path,
    is_directory: bool,
    users: Option<&UserNamespace>,
) -> io::Result<OwnedFd> {
    if let Some(users) = users {
        return users.open_inside(|| open_or_create(path, is_directory, None));
    }
    let root = Path::new("/");
    match safe_path::open_path(root, path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        result => return result,
    }
    // The image may have a dangling symlink here, as is common for `/etc/resolv.conf`.
    let path = &resolve_symlink(path)?;
    if is_directory {
        return create_directory(path);
    }
    if let Some(parent) = path.parent() {
        safe_path::create_dir_all(root, parent)?;
    }
    safe_path::create_file(root, path)?;
    safe_path::open_path(root, path)
}
