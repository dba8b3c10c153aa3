//! Host files of a CRI Pod: `/etc` files, termination messages and `subPath` bind mounts.
//!
//! A `subPath` always resolves inside its volume, even through symlinks (see
//! `shim::rootfs::sub_path`).

use std::{
    fs,
    io::{self, Read, Seek, SeekFrom},
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
};

use piecework_fs::remove_tree;
use rustix::{
    io::Errno,
    mount::{UnmountFlags, mount_bind, unmount},
};

use super::proto;
use crate::{
    ContainerSpec, Error, SandboxSpec, error::Context as _, linux, shim::rootfs::sub_path,
};

/// Maximum size of a termination message (API reference, Container).
const MAX_MESSAGE_BYTES: u64 = 4096;
const ETC: &str = "etc";
const SUB_PATHS: &str = "parts";

/// Reads the last `MAX_MESSAGE_BYTES` of a file whose size the container controls.
fn read_tail(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = fs::File::open(path)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(MAX_MESSAGE_BYTES)))?;
    let mut text = Vec::new();
    file.take(MAX_MESSAGE_BYTES).read_to_end(&mut text)?;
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
    let mut mount_points =
        crate::mounts::list().context(step)?.into_iter().map(|mount| mount.mount_point);
    match mount_points.find(|point| point.starts_with(&source) && *point != source) {
        Some(point) => Err(Error::Unsupported(format!(
            "recursiveReadOnly: a CRI runtime would leave {} writable",
            point.display()
        ))),
        None => Ok(()),
    }
}

/// The directory of one sandbox.
pub struct PodFiles(pub PathBuf);

impl PodFiles {
    /// Writes the Pod's `/etc` files.
    pub fn write_etc(
        &self,
        spec: &SandboxSpec,
        address: Option<std::net::Ipv4Addr>,
    ) -> Result<(), Error> {
        let directory = self.0.join(ETC);
        let step = || format!("write {}", directory.display());
        fs::create_dir_all(&directory).context(step)?;
        for file in linux::sandbox::build_etc_files(spec, address) {
            fs::write(directory.join(file.target.trim_start_matches("/etc/")), file.content)
                .context(step)?;
        }
        Ok(())
    }

    /// Returns the `/etc` mounts shared by all containers in the sandbox.
    fn build_etc_mounts(&self) -> Vec<proto::Mount> {
        let name = |name: &str| proto::Mount {
            container_path: format!("/etc/{name}"),
            host_path: self.0.join(ETC).join(name).display().to_string(),
            ..proto::Mount::default()
        };
        ["hostname", "hosts", "resolv.conf"].map(name).into()
    }

    fn message_path(&self, id: &str) -> PathBuf {
        self.0.join(format!("{id}.message"))
    }

    /// Creates the termination message file and returns the mounts to add to those in `spec`.
    /// Blocking.
    pub fn prepare(&self, spec: &ContainerSpec) -> Result<Vec<proto::Mount>, Error> {
        let mut mounts = self.build_etc_mounts();
        if let Some(target) = &spec.termination_message_path {
            let path = self.message_path(&spec.id);
            let step = || format!("create {}", path.display());
            fs::write(&path, b"").context(step)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o666)).context(step)?;
            mounts.push(proto::Mount {
                container_path: target.clone(),
                host_path: path.display().to_string(),
                ..proto::Mount::default()
            });
        }
        Ok(mounts)
    }

    /// Returns the host path of each mount, bind-mounting each `subPath` to a private location.
    /// Blocking.
    pub fn resolve_sources(&self, spec: &ContainerSpec) -> Result<Vec<PathBuf>, Error> {
        let resolve = |(index, volume): (usize, &crate::Mount)| match &volume.sub_path {
            None => check_recursive_read_only(volume).map(|()| volume.source.clone()),
            Some(relative_path) => {
                let mount_point = self.0.join(SUB_PATHS).join(format!("{}-{index}", spec.id));
                self.bind(&volume.source, relative_path, &mount_point)
                    .context(|| format!("mount subPath {relative_path:?} at {}", volume.target))?;
                Ok(mount_point)
            }
        };
        spec.mounts.iter().enumerate().map(resolve).collect()
    }

    fn bind(&self, volume: &Path, relative_path: &str, mount_point: &Path) -> io::Result<()> {
        let source_fd = sub_path::open(volume, relative_path)?;
        let source = PathBuf::from(format!("/proc/self/fd/{}", source_fd.as_raw_fd()));
        fs::create_dir_all(self.0.join(SUB_PATHS))?;
        let _ = unmount(mount_point, UnmountFlags::DETACH);
        if fs::metadata(&source)?.is_dir() {
            fs::create_dir_all(mount_point)?
        } else {
            fs::File::create(mount_point)?;
        }
        mount_bind(&source, mount_point).map_err(Into::into)
    }

    /// Returns the container's termination message, or an empty string if there is none.
    pub fn read_termination_message(&self, id: &str) -> String {
        String::from_utf8_lossy(&read_tail(&self.message_path(id)).unwrap_or_default()).into_owned()
    }

    /// Unmounts and removes the `subPath` mount points whose names start with `prefix`.
    fn unmount_sub_paths(&self, prefix: &str) -> io::Result<()> {
        for mount_point in fs::read_dir(self.0.join(SUB_PATHS)).into_iter().flatten().flatten() {
            if !mount_point.file_name().to_string_lossy().starts_with(prefix) {
                continue;
            }
            match unmount(mount_point.path(), UnmountFlags::DETACH) {
                Ok(()) | Err(Errno::INVAL) => remove_tree(&mount_point.path())?,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Removes the files and mounts of an exited container. Blocking.
    pub fn remove_container(&self, id: &str) -> Result<(), Error> {
        let step = || format!("remove the files of container {id}");
        self.unmount_sub_paths(&format!("{id}-")).context(step)?;
        match fs::remove_file(self.message_path(id)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context(step),
            _ => Ok(()),
        }
    }

    /// Removes the directory, unmounting first so that volume contents are kept. Blocking.
    pub fn remove(&self) -> Result<(), Error> {
        let step = || format!("remove {}", self.0.display());
        self.unmount_sub_paths("").context(step)?;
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
    fn reads_only_the_tail_of_a_large_message() {
        let directory = tempfile::tempdir().unwrap();
        let files = PodFiles(directory.path().to_owned());
        assert_eq!(files.read_termination_message("c"), "");
        let mut file = fs::File::create(files.message_path("c")).unwrap();
        // A sparse file larger than memory.
        file.seek(SeekFrom::Start(1 << 40)).unwrap();
        io::Write::write_all(&mut file, b"last words").unwrap();
        let text = files.read_termination_message("c");
        assert!(text.len() == 4096 && text.ends_with("last words"));
    }

    #[test]
    fn recursive_read_only_is_rejected_only_with_submounts() {
        let directory = tempfile::tempdir().unwrap();
        let resolve = |source: &Path| {
            let volume = crate::Mount {
                source: source.into(),
                recursive_read_only: true,
                ..crate::Mount::default()
            };
            PodFiles(directory.path().into()).resolve_sources(&ContainerSpec {
                mounts: vec![volume],
                ..ContainerSpec::default()
            })
        };
        assert!(resolve(directory.path()).is_ok());
        assert!(resolve(Path::new("/")).unwrap_err().to_string().contains("recursiveReadOnly"));
    }
}
