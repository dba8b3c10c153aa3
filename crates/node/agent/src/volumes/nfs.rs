//! Mounts and unmounts NFS exports.
//!
//! No shared thread waits indefinitely for a server. Nothing here deletes files, and `remove_tree`
//! stops at mount points, so cleanup cannot reach remote data.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::mpsc,
    thread,
};

use piecework_runtime::{
    host::features::{self, Unavailable},
    mounts,
};
use rustix::mount::{UnmountFlags, unmount};
use tokio::{process::Command, time::timeout};

use crate::{
    host::disk,
    limits::{NFS_MOUNT_TIMEOUT, NFS_UNMOUNT_TIMEOUT},
    resolve::nfs::NfsExport,
};

/// Returns the path of `mount.nfs`, which resolves the server and negotiates the protocol version.
///
/// # Errors
///
/// Fails if this host or user cannot mount NFS.
pub fn find_mount_helper(export: &NfsExport) -> Result<PathBuf, Unavailable> {
    features::require_root(&format!("NFS export {}", export.address))?;
    if !kernel_may_support_nfs() {
        return Err(
            export.build_error("this kernel has no NFS client", "use a kernel with NFS support")
        );
    }
    let search_path = env::var_os("PATH").unwrap_or_default();
    ["/sbin", "/usr/sbin"]
        .map(PathBuf::from)
        .into_iter()
        .chain(env::split_paths(&search_path))
        .map(|directory| directory.join("mount.nfs"))
        .find(|program| program.is_absolute() && program.is_file())
        .ok_or_else(|| {
            export.build_error("mount.nfs is not installed", "install nfs-common or nfs-utils")
        })
}

/// A kernel with module support may load the client at the first mount.
fn kernel_may_support_nfs() -> bool {
    Path::new("/proc/fs/nfsfs").exists() || Path::new("/proc/modules").exists()
}

/// Mounts `export` at `path` unless it is already there.
///
/// # Errors
///
/// Fails if the mount is refused or takes longer than `NFS_MOUNT_TIMEOUT`.
pub async fn mount(export: &NfsExport, path: &Path) -> Result<(), Unavailable> {
    let helper = find_mount_helper(export)?;
    let mount_point = path.to_owned();
    let is_mounted = disk::run_blocking(move || prepare_mount_point(&mount_point));
    if is_mounted
        .await
        .flatten()
        .map_err(|cause| export.build_error(&cause.to_string(), "check the data directory"))?
    {
        return Ok(());
    }
    // Later options win. The agent does the retrying, and with `bg` the helper would report success
    // while the Pod writes to the local directory. A Pod's author can choose the server, so device
    // nodes on it must not open the host's devices.
    let mut options: Vec<&str> = export.options.iter().map(String::as_str).collect();
    options.extend(["fg", "retry=0", "nodev"]);
    options.extend(export.read_only.then_some("ro"));
    let mut command = Command::new(helper);
    command.arg(&export.address).arg(path).args(["-n", "-o", &options.join(",")]);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let cause = match timeout(NFS_MOUNT_TIMEOUT, output).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', " "),
        Ok(Err(error)) => format!("failed to run mount.nfs: {error}"),
        Err(_) => format!("no response within {NFS_MOUNT_TIMEOUT:?}"),
    };
    Err(export.build_error(&cause, "check that the server exports this path to the node"))
}

/// Returns `true` if something is mounted at `path`, without accessing it. Otherwise creates it.
fn prepare_mount_point(path: &Path) -> io::Result<bool> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    fs::create_dir_all(parent)?;
    let path = fs::canonicalize(parent)?.join(name);
    if mounts::list()?.iter().any(|mount| mount.mount_point == path) {
        return Ok(true);
    }
    fs::create_dir_all(path).map(|()| false)
}

/// Unmounts the export at `path`, if any, and removes the empty mount point.
///
/// # Errors
///
/// Fails if the export is still mounted.
pub fn remove(path: &Path) -> io::Result<()> {
    let (done, finished) = mpsc::channel();
    let mount_point = path.to_owned();
    // The call detaches the mount at once, but may then wait for the server to end the session.
    thread::Builder::new().name("nfs-unmount".into()).spawn(move || {
        while unmount(&mount_point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).is_ok() {}
        let _ = done.send(());
    })?;
    let _ = finished.recv_timeout(NFS_UNMOUNT_TIMEOUT);
    fs::remove_dir(path)
}
