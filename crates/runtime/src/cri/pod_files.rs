//! What a Pod has on this machine beside what the container runtime keeps: its files below `/etc`, termination messages, parts of volumes.
//!
//! In: specifications. Out: host paths to mount. Never: follows a link out of a volume (see `shim::sub_path`).

use std::{
    fs,
    io::{self, Read, Seek, SeekFrom},
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::proto;
use piecework_fs::remove_tree;

use crate::{ContainerSpec, Error, SandboxSpec, error::Context as _, linux, shim::rootfs::sub_path};

/// Most bytes of a termination message (API reference, Container).
const MESSAGE_BYTES: u64 = 4096;
const ETC: &str = "etc";
const PARTS: &str = "parts";

/// The end of a file that a container may have made of any size.
fn last_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = fs::File::open(path)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(MESSAGE_BYTES)))?;
    let mut text = Vec::new();
    file.take(MESSAGE_BYTES).read_to_end(&mut text)?;
    Ok(text)
}

/// containerd 1.x makes only the top mount read-only, which satisfies `recursiveReadOnly` unless
/// the source has submounts. A `subPath` is bound without them.
fn check_recursive_read_only(volume: &crate::Mount) -> Result<(), Error> {
    if !volume.recursive_read_only {
        return Ok(());
    }
    let step = || format!("list the mounts below {}", volume.source.display());
    let source = fs::canonicalize(&volume.source).context(step)?;
    let mut mount_points = crate::mounts::current().context(step)?.into_iter().map(|mount| mount.mount_point);
    match mount_points.find(|point| point.starts_with(&source) && *point != source) {
        Some(point) => Err(Error::Unsupported(format!("recursiveReadOnly: a CRI runtime would leave {} writable", point.display()))),
        None => Ok(()),
    }
}

/// The directory of one sandbox.
pub struct Files(pub PathBuf);

impl Files {
    /// Writes the files below `/etc`.
    pub fn write_etc(&self, spec: &SandboxSpec, address: Option<std::net::Ipv4Addr>) -> Result<(), Error> {
        let directory = self.0.join(ETC);
        let step = || format!("write {}", directory.display());
        fs::create_dir_all(&directory).context(step)?;
        for file in linux::sandbox::etc(spec, address) {
            fs::write(directory.join(file.target.trim_start_matches("/etc/")), file.content).context(step)?;
        }
        Ok(())
    }

    /// Mounts of every container of the sandbox.
    fn etc_mounts(&self) -> Vec<proto::Mount> {
        let name = |name: &str| proto::Mount {
            container_path: format!("/etc/{name}"),
            host_path: self.0.join(ETC).join(name).display().to_string(),
            ..proto::Mount::default()
        };
        ["hostname", "hosts", "resolv.conf"].map(name).into()
    }

    fn message(&self, id: &str) -> PathBuf {
        self.0.join(format!("{id}.message"))
    }

    /// The mounts beside those of the specification. Blocks.
    pub fn prepare(&self, spec: &ContainerSpec) -> Result<Vec<proto::Mount>, Error> {
        let mut mounts = self.etc_mounts();
        if let Some(target) = &spec.termination_message_path {
            let path = self.message(&spec.id);
            let step = || format!("make {}", path.display());
            fs::write(&path, b"").context(step)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o666)).context(step)?;
            mounts.push(proto::Mount { container_path: target.clone(), host_path: path.display().to_string(), ..proto::Mount::default() });
        }
        Ok(mounts)
    }

    /// Where each mount's source is, parts of volumes bound to a place of their own. Blocks.
    pub fn sources(&self, spec: &ContainerSpec) -> Result<Vec<PathBuf>, Error> {
        let part = |(index, mounted): (usize, &crate::Mount)| match &mounted.sub_path {
            None => check_recursive_read_only(mounted).map(|()| mounted.source.clone()),
            Some(below) => {
                let place = self.0.join(PARTS).join(format!("{}-{index}", spec.id));
                self.bind(&mounted.source, below, &place).context(|| format!("mount subPath {below:?} at {}", mounted.target))?;
                Ok(place)
            }
        };
        spec.mounts.iter().enumerate().map(part).collect()
    }

    fn bind(&self, volume: &Path, below: &str, place: &Path) -> io::Result<()> {
        let found = sub_path::open(volume, below)?;
        let source = PathBuf::from(format!("/proc/self/fd/{}", found.as_raw_fd()));
        fs::create_dir_all(self.0.join(PARTS))?;
        let _ = umount2(place, MntFlags::MNT_DETACH);
        if fs::metadata(&source)?.is_dir() {
            fs::create_dir_all(place)?
        } else {
            drop(fs::File::create(place)?)
        }
        mount(Some(&source), place, None::<&str>, MsFlags::MS_BIND, None::<&str>).map_err(Into::into)
    }

    /// What the container left as its last words.
    pub fn termination_message(&self, id: &str) -> String {
        String::from_utf8_lossy(&last_bytes(&self.message(id)).unwrap_or_default()).into_owned()
    }

    /// Lets go of the parts of volumes whose names begin so.
    fn release(&self, beginning: &str) -> io::Result<()> {
        for place in fs::read_dir(self.0.join(PARTS)).into_iter().flatten().flatten() {
            if !place.file_name().to_string_lossy().starts_with(beginning) {
                continue;
            }
            match umount2(&place.path(), MntFlags::MNT_DETACH) {
                Ok(()) | Err(nix::errno::Errno::EINVAL) => remove_tree(&place.path())?,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Removes what one container had that has ended. Blocks.
    pub fn forget(&self, id: &str) -> Result<(), Error> {
        let step = || format!("remove what {id} left");
        self.release(&format!("{id}-")).context(step)?;
        match fs::remove_file(self.message(id)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context(step),
            _ => Ok(()),
        }
    }

    /// Removes everything, except what lies behind the mounts. Blocks.
    pub fn remove(&self) -> Result<(), Error> {
        let step = || format!("remove {}", self.0.display());
        self.release("").context(step)?;
        match remove_tree(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context(step),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_message_of_any_size_is_read_from_its_end() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files(directory.path().to_owned());
        assert_eq!(files.termination_message("c"), "");
        let mut file = fs::File::create(files.message("c")).unwrap();
        // More than fits into memory; it takes no room on disk.
        file.seek(SeekFrom::Start(1 << 40)).unwrap();
        io::Write::write_all(&mut file, b"last words").unwrap();
        let text = files.termination_message("c");
        assert!(text.len() == 4096 && text.ends_with("last words"));
    }

    #[test]
    fn recursive_read_only_is_rejected_only_with_submounts() {
        let directory = tempfile::tempdir().unwrap();
        let resolve = |source: &Path| {
            let volume = crate::Mount { source: source.into(), recursive_read_only: true, ..crate::Mount::default() };
            Files(directory.path().into()).sources(&ContainerSpec { mounts: vec![volume], ..ContainerSpec::default() })
        };
        assert!(resolve(directory.path()).is_ok());
        assert!(resolve(Path::new("/")).unwrap_err().to_string().contains("recursiveReadOnly"));
    }
}
