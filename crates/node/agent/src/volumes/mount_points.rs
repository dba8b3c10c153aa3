//! Creates mount points for volumes nested inside read-only API-backed volumes, where the runtime
//! cannot create them.
//!
//! Container-writable volumes are left alone, since their symlinks could point anywhere.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Component, Path},
};

use piecework_runtime::{
    Mount, MountOwner,
    account::{PodAccount, run_as},
};
use rustix::fs::{Mode, OFlags, ResolveFlags, open, openat2};

use super::atomic_writer::{create_directory, create_placeholder};

/// Creates the nested mount points for `mounts`. `files` is the root of the Pod's API-backed
/// volumes.
pub fn create(mounts: &[Mount], files: &Path, account: Option<&PodAccount>) -> io::Result<()> {
    // Longer targets cannot be mounted, and searching their ancestors would be quadratic.
    let mountable = mounts.iter().filter(|mount| mount.target.len() < libc::PATH_MAX as usize);
    let by_target: BTreeMap<&Path, &Mount> =
        mountable.map(|mount| (Path::new(&mount.target), mount)).collect();
    for (target, inner) in &by_target {
        let Some((ancestor, outer)) =
            target.ancestors().skip(1).find_map(|ancestor| by_target.get_key_value(ancestor))
        else {
            continue;
        };
        let Ok(relative) = target.strip_prefix(ancestor) else { continue };
        let relative = Path::new(outer.sub_path.as_deref().unwrap_or_default()).join(relative);
        let from_api = outer.pod_private && outer.source.starts_with(files);
        if from_api && relative.components().all(|part| matches!(part, Component::Normal(_))) {
            create_mount_point(&outer.source, &relative, inner, account)?;
        }
    }
    Ok(())
}

fn create_mount_point(
    volume: &Path,
    relative: &Path,
    inner: &Mount,
    account: Option<&PodAccount>,
) -> io::Result<()> {
    let mut current = volume.to_owned();
    let end = volume.join(relative);
    for part in relative {
        current.push(part);
        match fs::symlink_metadata(&current) {
            Ok(entry) if entry.is_dir() => {}
            // A directory created from the volume's items. As on a kubelet, the mount is lost when
            // they change.
            Ok(_)
                if current.is_dir()
                    && fs::canonicalize(&current)?.starts_with(fs::canonicalize(volume)?) => {}
            Ok(_) => break,
            Err(_) if current == end && is_file(inner, account) => create_placeholder(&current)?,
            Err(_) => create_directory(&current, None)?,
        }
    }
    Ok(())
}

/// Returns `true` if the mount's source is not a directory; a missing subpath becomes one.
/// Resolution stays beneath the volume, so that symlinks cannot probe the host.
fn is_file(mount: &Mount, account: Option<&PodAccount>) -> bool {
    if mount.layers.is_some() {
        return false;
    }
    let account = account.filter(|_| mount.owner == MountOwner::Account);
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let volume = match account {
        Some(account) => account.open_path(&mount.source).ok(),
        None => open(&mount.source, flags, Mode::empty()).ok().map(fs::File::from),
    };
    let Some(volume) = volume else { return mount.sub_path.is_none() };
    let inspect = || -> io::Result<fs::Metadata> {
        let Some(part) = &mount.sub_path else { return volume.metadata() };
        let entry = openat2(&volume, part.as_str(), flags, Mode::empty(), ResolveFlags::BENEATH)?;
        fs::File::from(entry).metadata()
    };
    run_as(account, inspect).flatten().is_ok_and(|entry| !entry.is_dir())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{resolve::volumes::VolumeFile, volumes::atomic_writer};

    #[test]
    fn mount_points_in_api_volumes_survive_refresh() {
        let top = tempfile::tempdir().unwrap();
        let files = top.path().join("files");
        let scratch = top.path().join("scratch");
        let config = files.join("config");
        let secret = files.join("secret");
        let write = |volume: &Path, content: &str| {
            atomic_writer::write(
                volume,
                &[VolumeFile {
                    path: "key".into(),
                    content: content.into(),
                    mode: 0o644,
                    owner: None,
                }],
                None,
            )
            .unwrap();
        };
        write(&config, "1");
        write(&secret, "1");
        fs::create_dir(&scratch).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", scratch.join("link")).unwrap();
        let mount = |source: &Path, target: &str, sub_path: Option<&str>| Mount {
            source: source.into(),
            target: target.into(),
            sub_path: sub_path.map(str::to_owned),
            pod_private: true,
            ..Mount::default()
        };
        let mounts = [
            mount(&scratch, "/app/cache/deep", None),
            mount(&config, "/app", None),
            mount(&scratch, "/app/spy", Some("link")),
            mount(&secret, "/app/password", Some("key")),
            mount(&secret, "/app/key", Some("key")),
            mount(&secret, "/app/cache/deep/tls", None),
            mount(&secret, "/app/../out", None),
        ];
        create(&mounts, &files, None).unwrap();
        assert_eq!(fs::read_to_string(config.join("key")).unwrap(), "1");
        write(&config, "2");
        assert!(
            config.join("cache/deep").is_dir()
                && config.join("password").is_file()
                && config.join("spy").is_dir()
        );
        assert!(!scratch.join("tls").exists() && !files.join("out").exists());
    }

    #[test]
    fn a_mount_point_among_the_items_survives_a_refresh_without_changes() {
        let files = tempfile::tempdir().unwrap();
        let config = files.path().join("config");
        let items = [VolumeFile {
            path: "conf.d/key".into(),
            content: "1".into(),
            mode: 0o644,
            owner: None,
        }];
        atomic_writer::write(&config, &items, None).unwrap();
        let outer = Mount {
            source: config.clone(),
            target: "/app".into(),
            pod_private: true,
            ..Mount::default()
        };
        let inner = Mount {
            target: "/app/conf.d/copy".into(),
            sub_path: Some("conf.d/key".into()),
            ..outer.clone()
        };
        create(&[outer, inner], files.path(), None).unwrap();
        atomic_writer::write(&config, &items, None).unwrap();
        assert!(config.join("conf.d/copy").is_file());
    }
}
