//! The `/etc/resolv.conf`, `/etc/hosts` and `/etc/hostname` that a Pod's containers share.
//!
//! Containers can write to these files, so they are on a small tmpfs of their own. A Pod with one
//! container that never restarts has nothing to share, and uses copies in that container's scratch.

use std::{
    fs::{self, OpenOptions, Permissions},
    io::{self, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use rustix::mount::MountFlags;

use super::shared_memory;
use crate::{
    Error,
    error::Context as _,
    mounts::mount_filesystem,
    state::records::{EtcFile, SandboxRecord},
};

/// Bytes that containers can add to the shared `/etc` files of their Pod.
const SHARED_ETC_BYTES: usize = 4 << 20;
/// The mount point in the sandbox's directory.
const NAME: &str = "etc";
/// The one file that a kubelet manages itself; the container runtime manages the others.
pub const HOSTS: &str = "/etc/hosts";

/// Returns the directory of the shared files, if the sandbox has one.
pub fn find_directory(sandbox: &Path) -> Option<PathBuf> {
    Some(sandbox.join(NAME)).filter(|directory| directory.exists())
}

/// Returns the path of `file` in `directory`.
pub fn path(directory: &Path, file: &EtcFile) -> PathBuf {
    directory.join(file.target.trim_start_matches("/etc/"))
}

/// Mounts the tmpfs and writes the files, if the sandbox shares them.
pub fn create(sandbox: &Path, record: &SandboxRecord) -> Result<(), Error> {
    if !record.spec.share_memory {
        return Ok(());
    }
    let directory = sandbox.join(NAME);
    let step = || format!("create the Pod's /etc files in {}", directory.display());
    let size = SHARED_ETC_BYTES + record.etc.iter().map(|file| file.content.len()).sum::<usize>();
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    fs::create_dir(&directory).context(step)?;
    mount_filesystem("tmpfs", &directory, flags, &format!("mode=700,size={size}")).context(step)?;
    for file in &record.etc {
        let path = path(&directory, file);
        fs::write(&path, &file.content)
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o644)))
            .context(step)?;
    }
    Ok(())
}

/// Restores a file in place. Running containers never see it empty.
///
/// # Errors
///
/// Fails if the file cannot be written, for example because a container holds a lease.
pub fn restore(path: &Path, content: &str) -> io::Result<()> {
    // Non-blocking, because a container can hold a lease on the file.
    let mut file = OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    file.write_all(content.as_bytes())?;
    file.set_len(content.len() as u64)
}

/// Unmounts and removes the directory. Idempotent.
pub fn release(sandbox: &Path) -> Result<(), Error> {
    shared_memory::remove_mount(&sandbox.join(NAME))
}
