//! Makes volumes on this machine before a container starts.
//!
//! In: preparations from `resolve::volumes`. Out: directories and files. Never: touches an emptyDir that was already made (a restarted
//! container finds it as it left it).

use std::cmp::Reverse;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::PodSpec;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use piecework_fs::remove_tree;
use piecework_runtime::mounts;

use super::{atomic_writer, ownership};
use crate::limits::{QUICK_FILE_BYTES, QUICK_FILES};
use crate::resolve::volumes::{File, HostPathKind, Preparation};

/// With a group for volumes: new files belong to it.
pub(super) const GROUP_DIRECTORY_MODE: u32 = 0o2775;

/// What is wrong with the directory of a `local` volume, in upstream's words.
pub fn fault_of_local(preparation: &Preparation) -> Option<String> {
    let (Preparation::Shared { path, kind: HostPathKind::Local, .. } | Preparation::HostPath { path, kind: HostPathKind::Local }) =
        preparation
    else {
        return None;
    };
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => None,
        Ok(_) => Some(format!("path {path:?} is not a directory")),
        Err(_) => Some(format!("path {path:?} does not exist")),
    }
}

/// Makes one volume. The error text says what was wrong with which path.
pub fn prepare(preparation: &Preparation) -> Result<(), String> {
    match preparation {
        Preparation::EmptyDir { path, group, mode, memory } => {
            empty_dir(path, *group, *mode, *memory).map_err(|error| format!("{}: {error}", path.display()))
        }
        Preparation::Files { path, files, group } => {
            atomic_writer::write(path, files, *group).map_err(|error| format!("{}: {error}", path.display()))
        }
        Preparation::Kept => Ok(()),
        Preparation::HostPath { path, kind } => host_path(path, *kind),
        Preparation::Shared { path, kind, group, on_mismatch } => {
            host_path(path, *kind)?;
            match group {
                Some(group) => {
                    ownership::give(path, *group, *on_mismatch).map_err(|error| format!("fsGroup of {}: {error}", path.display()))
                }
                None => Ok(()),
            }
        }
    }
}

fn empty_dir(path: &Path, group: Option<u32>, mode: u32, memory: Option<u64>) -> io::Result<()> {
    let mode = if group.is_some() { mode | 0o2070 } else { mode };
    let parent = path.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(parent)?;
    if let Some(bytes) = memory {
        if path.is_dir() && fs::metadata(path)?.dev() != fs::metadata(parent)?.dev() {
            return Ok(());
        }
        fs::create_dir_all(path)?;
        let options = format!("size={bytes},mode={mode:o},gid={}", group.unwrap_or(0));
        mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some(options.as_str()))?;
        // What a container mounts in it can reach the others (`mountPropagation`), whatever the machine's own mounts are.
        return Ok(mount(None::<&str>, path, None::<&str>, MsFlags::MS_SHARED, None::<&str>)?);
    }
    if path.exists() {
        return Ok(());
    }
    // Under another name until it is complete: an agent that was stopped in the middle must not find half a volume.
    let draft = path.with_file_name(format!("..{}", path.file_name().unwrap_or_default().to_string_lossy()));
    fs::create_dir_all(&draft)?;
    give_to_group(&draft, group)?;
    // Set after creation: the umask of the agent must not narrow it, and a change of the group takes bits away.
    fs::set_permissions(&draft, fs::Permissions::from_mode(mode))?;
    fs::rename(&draft, path)
}

/// Unmounts what is mounted on the path or below it, and removes it.
fn release(path: &Path) -> io::Result<()> {
    loop {
        // Nothing here asks what is mounted: it may not answer.
        let error = match remove_tree(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => error,
            _ => return Ok(()),
        };
        // A volume in memory, mostly: that is cheaper than the list of all mounts.
        if umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).is_err() && !unmount_below(path)? {
            return Err(error);
        }
    }
}

/// What a container mounts in a volume for others (`mountPropagation: Bidirectional`) stays on the machine when the container is killed.
/// Nothing could remove the volume then, and the Pod would stay for ever. Out: whether there was something.
fn unmount_below(path: &Path) -> io::Result<bool> {
    // As the kernel has it, without links. The volume itself may not answer.
    let volume = fs::canonicalize(path.parent().unwrap_or(Path::new("/")))?.join(path.file_name().unwrap_or_default());
    let mut places: Vec<PathBuf> = mounts::current()?.into_iter().map(|mount| mount.mount_point).collect();
    places.retain(|place| place.starts_with(&volume));
    // The innermost first: a path must not lead through what a mount has hidden until now.
    places.sort_by_key(|place| Reverse(place.components().count()));
    let mut unmounted = false;
    for place in places {
        unmounted |= umount2(&place, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).is_ok();
    }
    Ok(unmounted)
}

/// Removes all volumes of one Pod, those in memory too. A directory that isn't there is fine.
pub fn remove_all(directory: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        release(&entry?.path())?;
    }
    fs::remove_dir(directory)
}

fn give_to_group(path: &Path, group: Option<u32>) -> io::Result<()> {
    match group {
        Some(group) => std::os::unix::fs::chown(path, None, Some(group)),
        None => Ok(()),
    }
}

fn host_path(path: &Path, kind: HostPathKind) -> Result<(), String> {
    let found = fs::metadata(path).map(|metadata| metadata.file_type());
    // Upstream's words, also for what is not there at all.
    let is = |check: fn(&fs::FileType) -> bool, what: &str| match &found {
        Ok(file_type) if check(file_type) => Ok(()),
        _ => Err(format!("hostPath type check failed: {} is not {what}", path.display())),
    };
    let failed = |error: io::Error| format!("hostPath {}: {error}", path.display());
    match kind {
        HostPathKind::Unchecked if found.is_ok() => Ok(()),
        // A bind mount needs something to bind; as container engines do, an absent path becomes a directory.
        HostPathKind::Unchecked => fs::create_dir_all(path).map_err(failed),
        HostPathKind::DirectoryOrCreate if found.is_err() => fs::create_dir_all(path).map_err(failed),
        HostPathKind::DirectoryOrCreate | HostPathKind::Directory | HostPathKind::Local => is(fs::FileType::is_dir, "a directory"),
        HostPathKind::FileOrCreate if found.is_err() => {
            fs::OpenOptions::new().write(true).create_new(true).mode(0o644).open(path).map(drop).map_err(failed)
        }
        HostPathKind::FileOrCreate | HostPathKind::File => is(fs::FileType::is_file, "a file"),
        HostPathKind::Socket => is(FileTypeExt::is_socket, "a socket file"),
        HostPathKind::CharDevice => is(FileTypeExt::is_char_device, "a character device"),
        HostPathKind::BlockDevice => is(FileTypeExt::is_block_device, "a block device"),
    }
}

/// Whether to make these costs less than to hand them to another thread: a few small files in memory, as those of a ServiceAccount. They
/// have to be all volumes of the Pod, or another container might hold its lock for long.
pub fn is_quick(spec: &PodSpec, preparations: &[(String, Preparation)]) -> bool {
    let is_small = |file: &File| file.content.len() <= QUICK_FILE_BYTES && file.path.components().count() == 1;
    match (spec.volumes.as_deref().unwrap_or_default(), preparations) {
        ([], []) => true,
        ([_], [(_, Preparation::Files { files, .. })]) => files.len() <= QUICK_FILES && files.iter().all(is_small),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn volumes_are_made_once() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("u/v");
        let empty = Preparation::EmptyDir { path: path.clone(), group: None, mode: 0o777, memory: None };
        prepare(&empty).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o777);
        fs::write(path.join("kept"), "x").unwrap();
        prepare(&empty).unwrap();
        assert!(path.join("kept").exists());

        let path = root.path().join("u/files");
        let file = |content: &str| File { path: "a/b".into(), content: content.into(), mode: 0o440, owner: None };
        prepare(&Preparation::Files { path: path.clone(), files: vec![file("1")], group: None }).unwrap();
        prepare(&Preparation::Files { path: path.clone(), files: vec![file("2")], group: None }).unwrap();
        assert_eq!(fs::read_to_string(path.join("a/b")).unwrap(), "2", "files of the API follow it");
        assert_eq!(fs::metadata(path.join("a/b")).unwrap().permissions().mode() & 0o7777, 0o440);
    }

    #[test]
    #[ignore = "requires root"]
    fn volumes_in_memory_are_bounded_and_go() {
        let root = tempfile::tempdir().unwrap();
        let pod = root.path().join("u");
        let preparation = Preparation::EmptyDir { path: pod.join("v"), group: Some(1234), mode: 0o777, memory: Some(64 << 10) };
        prepare(&preparation).unwrap();
        prepare(&preparation).unwrap();
        let found = fs::metadata(pod.join("v")).unwrap();
        assert_eq!((found.mode() & 0o7777, found.gid()), (0o2777, 1234));
        assert_ne!(found.dev(), fs::metadata(&pod).unwrap().dev());
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let own = mounts.lines().find(|line| line.contains(pod.join("v").to_str().unwrap())).unwrap();
        assert!(own.contains(" shared:"), "{own}");
        assert_eq!(fs::write(pod.join("v/big"), vec![0; 128 << 10]).unwrap_err().raw_os_error(), Some(libc::ENOSPC));
        fs::create_dir(pod.join("plain")).unwrap();
        remove_all(&pod).unwrap();
        assert!(!pod.exists());
        remove_all(&pod).unwrap();
    }

    #[test]
    #[ignore = "requires root"]
    fn what_a_container_has_left_mounted_keeps_no_pod() {
        let root = tempfile::tempdir().unwrap();
        let (pod, bucket) = (root.path().join("u"), root.path().join("bucket"));
        let volume = pod.join("v");
        prepare(&Preparation::EmptyDir { path: volume.clone(), group: None, mode: 0o777, memory: None }).unwrap();
        fs::create_dir_all(volume.join("a/b")).unwrap();
        fs::create_dir(&bucket).unwrap();
        fs::write(bucket.join("kept"), "x").unwrap();
        // Of the same filesystem, then another one over everything.
        mount(Some(&bucket), &volume.join("a/b"), None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
        mount(Some("tmpfs"), &volume, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        remove_all(&pod).unwrap();
        assert!(!pod.exists() && bucket.join("kept").exists());
    }

    #[test]
    fn host_paths_are_what_they_should_be() {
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
        for (name, kind, works) in cases {
            let path = root.path().join(name);
            assert_eq!(prepare(&Preparation::HostPath { path: path.clone(), kind }).is_ok(), works, "{name} {kind:?}");
            assert_eq!(path.exists(), works || name == "file", "{name} {kind:?}");
        }
    }

    #[test]
    fn nobody_makes_the_directory_of_a_local_volume() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("disk");
        let fault = |kind: HostPathKind| {
            let shared = Preparation::Shared { path: path.clone(), kind, group: None, on_mismatch: false };
            let faults = [shared, Preparation::HostPath { path: path.clone(), kind }].map(|preparation| fault_of_local(&preparation));
            assert_eq!(faults[0], faults[1]);
            faults[0].clone().map(|text| text.replace(root.path().to_str().unwrap(), ""))
        };
        assert_eq!(fault(HostPathKind::Directory), None, "that of a hostPath has other words");
        assert_eq!(fault(HostPathKind::Local).unwrap(), "path \"/disk\" does not exist");
        fs::write(&path, "").unwrap();
        assert_eq!(fault(HostPathKind::Local).unwrap(), "path \"/disk\" is not a directory");
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert_eq!(fault(HostPathKind::Local), None);
    }
}
