//! Sets up and removes volumes on the host. An existing `emptyDir` is left untouched, so its
//! contents survive container restarts.

use std::{
    cmp::Reverse,
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::PodSpec;
use piecework_api::messages::kubelet::format_host_path_mismatch;
use piecework_fs::remove_tree;
use piecework_runtime::{account::PodAccount, mounts};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount_change, unmount};

use super::{atomic_writer, hugetlbfs, nfs, ownership};
use crate::{
    limits::{MAX_INLINE_FILE_BYTES, MAX_INLINE_FILES},
    resolve::{
        nfs::MOUNT_POINT_EXTENSION,
        volumes::{HostPathKind, VolumeFile, VolumePreparation},
    },
};

/// Directory mode with `fsGroup`. The setgid bit makes new files inherit the group.
pub(super) const GROUP_DIRECTORY_MODE: u32 = 0o2775;

/// Why a volume could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("{}: {source}", path.display())]
    Create { path: PathBuf, source: io::Error },
    #[error("fsGroup of {}: {source}", path.display())]
    FsGroup { path: PathBuf, source: io::Error },
    #[error("hostPath {}: {source}", path.display())]
    HostPath { path: PathBuf, source: io::Error },
    #[error("{account} cannot access {}: {source}", path.display())]
    Inaccessible { account: String, path: PathBuf, source: io::Error },
    #[error("{}", format_host_path_mismatch(path.display(), expected))]
    WrongType { path: PathBuf, expected: &'static str },
}

/// Returns upstream's error message if a `local` volume's path is not a directory.
pub fn check_local_volume(preparation: &VolumePreparation) -> Option<String> {
    let (VolumePreparation::Shared { path, kind: HostPathKind::Local, .. }
    | VolumePreparation::HostPath { path, kind: HostPathKind::Local }) = preparation
    else {
        return None;
    };
    match fs::metadata(path) {
        Ok(existing) if existing.is_dir() => None,
        Ok(_) => Some(format!("path {path:?} is not a directory")),
        Err(_) => Some(format!("path {path:?} does not exist")),
    }
}

/// Sets up one volume.
///
/// # Errors
///
/// Fails if a filesystem operation or the `hostPath` type check fails.
pub fn prepare(preparation: &VolumePreparation) -> Result<(), SetupError> {
    match preparation {
        VolumePreparation::EmptyDir { path, group, mode, memory } => {
            create_empty_dir(path, *group, *mode, *memory)
                .map_err(|source| SetupError::Create { path: path.clone(), source })
        }
        VolumePreparation::Files { path, files, group } => {
            atomic_writer::write(path, files, *group)
                .map_err(|source| SetupError::Create { path: path.clone(), source })
        }
        VolumePreparation::HugePages { path, group, mode, page_bytes, max_bytes } => {
            hugetlbfs::mount(path, *group, *mode, *page_bytes, *max_bytes)
                .map_err(|source| SetupError::Create { path: path.clone(), source })
        }
        // Exports are mounted beforehand, outside the blocking pool.
        VolumePreparation::Kept | VolumePreparation::Image | VolumePreparation::Nfs { .. } => {
            Ok(())
        }
        VolumePreparation::HostPath { path, kind } => prepare_host_path(path, *kind, None),
        VolumePreparation::Shared { path, kind, group, on_mismatch } => {
            prepare_host_path(path, *kind, None)?;
            match group {
                Some(group) => ownership::apply_fs_group(path, *group, *on_mismatch)
                    .map_err(|source| SetupError::FsGroup { path: path.clone(), source }),
                None => Ok(()),
            }
        }
    }
}

fn create_empty_dir(
    path: &Path,
    group: Option<u32>,
    mode: u32,
    memory: Option<u64>,
) -> io::Result<()> {
    let mode = if group.is_some() { mode | 0o2070 } else { mode };
    let parent = path.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(parent)?;
    if let Some(bytes) = memory {
        if path.is_dir() && fs::metadata(path)?.dev() != fs::metadata(parent)?.dev() {
            return Ok(());
        }
        fs::create_dir_all(path)?;
        let options = format!("size={bytes},mode={mode:o},gid={}", group.unwrap_or(0));
        mounts::mount_filesystem("tmpfs", path, MountFlags::empty(), &options)?;
        // Make the mount shared, so that `mountPropagation` works regardless of the host's setting.
        return Ok(mount_change(path, MountPropagationFlags::SHARED)?);
    }
    if path.exists() {
        return Ok(());
    }
    // Build it under a temporary name, so that a crash cannot leave a half-initialized volume.
    let temp_dir = path
        .with_file_name(format!("..{}", path.file_name().unwrap_or_default().to_string_lossy()));
    fs::create_dir_all(&temp_dir)?;
    set_group(&temp_dir, group)?;
    // Set the mode last: the umask would narrow it, and changing the group clears bits.
    fs::set_permissions(&temp_dir, fs::Permissions::from_mode(mode))?;
    fs::rename(&temp_dir, path)
}

/// Unmounts everything at or below `path` and removes it.
fn unmount_and_remove(path: &Path) -> io::Result<()> {
    loop {
        // Avoid accessing mounted filesystems, which may hang.
        let error = match remove_tree(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => error,
            _ => return Ok(()),
        };
        // Usually the path itself is a tmpfs, and trying that is cheaper than listing all mounts.
        if unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).is_err()
            && !unmount_below(path)?
        {
            return Err(error);
        }
    }
}

/// Unmounts everything below `path` and returns `true` if anything was mounted. Mounts created with
/// Bidirectional propagation outlive a killed container and would block the Pod's removal forever.
pub fn unmount_below(path: &Path) -> io::Result<bool> {
    // The mount table has canonical paths. Resolve only the parent, since the volume itself may
    // hang.
    let volume = fs::canonicalize(path.parent().unwrap_or(Path::new("/")))?
        .join(path.file_name().unwrap_or_default());
    let mut mount_points: Vec<PathBuf> =
        mounts::list()?.into_iter().map(|mount| mount.mount_point).collect();
    mount_points.retain(|mount_point| mount_point.starts_with(&volume));
    // Unmount the innermost first, so that no path resolves through content that a mount was
    // hiding.
    mount_points.sort_by_key(|mount_point| Reverse(mount_point.components().count()));
    let mut unmounted = false;
    for mount_point in mount_points {
        unmounted |= unmount(&mount_point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).is_ok();
    }
    Ok(unmounted)
}

/// Removes all volumes of one Pod, including tmpfs volumes. A missing directory is not an error.
pub fn remove_all(directory: &Path) -> io::Result<()> {
    super::host_directory::remove(directory);
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == MOUNT_POINT_EXTENSION) {
            nfs::remove(&path)?;
        } else {
            unmount_and_remove(&path)?;
        }
    }
    fs::remove_dir(directory)
}

fn set_group(path: &Path, group: Option<u32>) -> io::Result<()> {
    match group {
        Some(group) => std::os::unix::fs::chown(path, None, Some(group)),
        None => Ok(()),
    }
}

/// Returns the type of a host path, as `account` sees it if there is one.
///
/// # Errors
///
/// Fails if the path is missing or inaccessible.
pub fn read_file_type(path: &Path, account: Option<&PodAccount>) -> io::Result<fs::FileType> {
    let Some(account) = account else { return Ok(fs::metadata(path)?.file_type()) };
    let file = account.open_path(path)?;
    Ok(account.impersonate(|| file.metadata())??.file_type())
}

/// Checks or creates a host path, with the permissions of `account` if there is one.
///
/// # Errors
///
/// Fails if the path cannot be accessed or created, or has another type.
pub fn prepare_host_path(
    path: &Path,
    kind: HostPathKind,
    account: Option<&PodAccount>,
) -> Result<(), SetupError> {
    let describe = |source| match account {
        Some(account) => {
            SetupError::Inaccessible { account: account.name.clone(), path: path.into(), source }
        }
        None => SetupError::HostPath { path: path.into(), source },
    };
    let existing = match read_file_type(path, account) {
        Err(error) if account.is_some() && error.kind() != io::ErrorKind::NotFound => {
            return Err(describe(error));
        }
        result => result,
    };
    // Upstream uses this message for missing paths too.
    let require = |check: fn(&fs::FileType) -> bool, expected| match &existing {
        Ok(file_type) if check(file_type) => Ok(()),
        _ => Err(SetupError::WrongType { path: path.into(), expected }),
    };
    match kind {
        // A bind mount needs something to bind; as container engines do, an absent path becomes a
        // directory.
        HostPathKind::Unchecked | HostPathKind::DirectoryOrCreate if existing.is_err() => account
            .map_or_else(|| fs::create_dir_all(path), |account| account.create_dir_all(path))
            .map_err(describe),
        HostPathKind::Unchecked => Ok(()),
        HostPathKind::DirectoryOrCreate | HostPathKind::Directory | HostPathKind::Local => {
            require(fs::FileType::is_dir, "a directory")
        }
        HostPathKind::FileOrCreate if existing.is_err() => match account {
            Some(account) => account.create_file(path),
            None => {
                fs::File::options().write(true).create_new(true).mode(0o644).open(path).map(drop)
            }
        }
        .map_err(describe),
        HostPathKind::FileOrCreate | HostPathKind::File => require(fs::FileType::is_file, "a file"),
        HostPathKind::Socket => require(FileTypeExt::is_socket, "a socket file"),
        HostPathKind::CharDevice => require(FileTypeExt::is_char_device, "a character device"),
        HostPathKind::BlockDevice => require(FileTypeExt::is_block_device, "a block device"),
    }
}

/// Returns `true` if setup is cheaper inline than on another thread: a few small tmpfs files, such
/// as a ServiceAccount's. This must be the Pod's only volume, or another container could hold the
/// volume lock for long.
pub fn can_run_inline(spec: &PodSpec, preparations: &[(String, VolumePreparation)]) -> bool {
    let is_small = |file: &VolumeFile| {
        file.content.len() <= MAX_INLINE_FILE_BYTES && file.path.components().count() == 1
    };
    match (spec.volumes.as_deref().unwrap_or_default(), preparations) {
        ([], []) => true,
        ([_], [(_, VolumePreparation::Files { files, .. })]) => {
            files.len() <= MAX_INLINE_FILES && files.iter().all(is_small)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn prepare_is_idempotent() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("u/v");
        let empty = VolumePreparation::EmptyDir {
            path: path.clone(),
            group: None,
            mode: 0o777,
            memory: None,
        };
        prepare(&empty).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o777);
        fs::write(path.join("kept"), "x").unwrap();
        prepare(&empty).unwrap();
        assert!(path.join("kept").exists());

        let path = root.path().join("u/files");
        let file = |content: &str| VolumeFile {
            path: "a/b".into(),
            content: content.into(),
            mode: 0o440,
            owner: None,
        };
        prepare(&VolumePreparation::Files {
            path: path.clone(),
            files: vec![file("1")],
            group: None,
        })
        .unwrap();
        prepare(&VolumePreparation::Files {
            path: path.clone(),
            files: vec![file("2")],
            group: None,
        })
        .unwrap();
        assert_eq!(
            fs::read_to_string(path.join("a/b")).unwrap(),
            "2",
            "API-backed files are updated"
        );
        assert_eq!(fs::metadata(path.join("a/b")).unwrap().permissions().mode() & 0o7777, 0o440);
    }

    #[test]
    #[ignore = "requires root"]
    fn tmpfs_volumes_are_size_limited_and_removable() {
        let root = tempfile::tempdir().unwrap();
        let pod = root.path().join("u");
        let preparation = VolumePreparation::EmptyDir {
            path: pod.join("v"),
            group: Some(1234),
            mode: 0o777,
            memory: Some(64 << 10),
        };
        prepare(&preparation).unwrap();
        prepare(&preparation).unwrap();
        let existing = fs::metadata(pod.join("v")).unwrap();
        assert_eq!((existing.mode() & 0o7777, existing.gid()), (0o2777, 1234));
        assert_ne!(existing.dev(), fs::metadata(&pod).unwrap().dev());
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let entry =
            mounts.lines().find(|line| line.contains(pod.join("v").to_str().unwrap())).unwrap();
        assert!(entry.contains(" shared:"), "{entry}");
        assert_eq!(
            fs::write(pod.join("v/big"), vec![0; 128 << 10]).unwrap_err().raw_os_error(),
            Some(libc::ENOSPC)
        );
        fs::create_dir(pod.join("plain")).unwrap();
        remove_all(&pod).unwrap();
        assert!(!pod.exists());
        remove_all(&pod).unwrap();
    }

    #[test]
    #[ignore = "requires root"]
    fn removal_unmounts_leftover_mounts() {
        let root = tempfile::tempdir().unwrap();
        let pod = root.path().join("u");
        let bucket = root.path().join("bucket");
        let volume = pod.join("v");
        prepare(&VolumePreparation::EmptyDir {
            path: volume.clone(),
            group: None,
            mode: 0o777,
            memory: None,
        })
        .unwrap();
        fs::create_dir_all(volume.join("a/b")).unwrap();
        fs::create_dir(&bucket).unwrap();
        fs::write(bucket.join("kept"), "x").unwrap();
        // A bind mount from the same filesystem, then a tmpfs on top of it.
        rustix::mount::mount_bind(&bucket, volume.join("a/b")).unwrap();
        rustix::mount::mount("tmpfs", &volume, "tmpfs", MountFlags::empty(), None).unwrap();
        remove_all(&pod).unwrap();
        assert!(!pod.exists() && bucket.join("kept").exists());
    }

    #[test]
    fn checks_host_path_types() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("file");
        fs::write(&file, "").unwrap();
        // path, kind, works
        let cases = [
            ("file", HostPathKind::File, true),
            ("file", HostPathKind::Directory, false),
            ("file", HostPathKind::FileOrCreate, true),
            ("file", HostPathKind::DirectoryOrCreate, false),
            ("file", HostPathKind::Socket, false),
            ("none", HostPathKind::File, false),
            ("none", HostPathKind::Directory, false),
            ("new-file", HostPathKind::FileOrCreate, true),
            ("new/dir", HostPathKind::DirectoryOrCreate, true),
            ("unchecked", HostPathKind::Unchecked, true),
        ];
        for (name, kind, succeeds) in cases {
            let path = root.path().join(name);
            assert_eq!(
                prepare(&VolumePreparation::HostPath { path: path.clone(), kind }).is_ok(),
                succeeds,
                "{name} {kind:?}"
            );
            assert_eq!(path.exists(), succeeds || name == "file", "{name} {kind:?}");
        }
    }

    #[test]
    fn local_volume_directory_must_exist() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("disk");
        let error_for = |kind: HostPathKind| {
            let shared = VolumePreparation::Shared {
                path: path.clone(),
                kind,
                group: None,
                on_mismatch: false,
            };
            let errors = [shared, VolumePreparation::HostPath { path: path.clone(), kind }]
                .map(|preparation| check_local_volume(&preparation));
            assert_eq!(errors[0], errors[1]);
            errors[0].clone().map(|text| text.replace(root.path().to_str().unwrap(), ""))
        };
        assert_eq!(error_for(HostPathKind::Directory), None, "a hostPath uses a different message");
        assert_eq!(error_for(HostPathKind::Local).unwrap(), "path \"/disk\" does not exist");
        fs::write(&path, "").unwrap();
        assert_eq!(error_for(HostPathKind::Local).unwrap(), "path \"/disk\" is not a directory");
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert_eq!(error_for(HostPathKind::Local), None);
    }
}
