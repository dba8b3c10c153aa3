//! Places for volumes that are mounted within a volume from the API: that is read-only, so no runtime can make them.
//!
//! In: the mounts of one container, with their sources prepared. Out: empty directories and files. Never: anything in a volume that a
//! container can write to, where a link might lead anywhere.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Component, Path};

use piecework_runtime::Mount;
use rustix::fs::{Mode, OFlags, ResolveFlags, open, openat2};

use super::atomic_writer::{create_placeholder, make_directory};

/// `files`: where the Pod's volumes from the API are.
pub fn make(mounts: &[Mount], files: &Path) -> io::Result<()> {
    // No runtime mounts at a longer path, and each of its parts would be compared with it.
    let possible = mounts.iter().filter(|mount| mount.target.len() < libc::PATH_MAX as usize);
    let by_target: BTreeMap<&Path, &Mount> = possible.map(|mount| (Path::new(&mount.target), mount)).collect();
    for (target, inner) in &by_target {
        let Some((above, outer)) = target.ancestors().skip(1).find_map(|above| by_target.get_key_value(above)) else { continue };
        let Ok(way) = target.strip_prefix(above) else { continue };
        let way = Path::new(outer.sub_path.as_deref().unwrap_or_default()).join(way);
        let from_api = outer.of_pod && outer.source.starts_with(files);
        if from_api && way.components().all(|part| matches!(part, Component::Normal(_))) {
            make_place(&outer.source, &way, inner)?;
        }
    }
    Ok(())
}

fn make_place(volume: &Path, way: &Path, inner: &Mount) -> io::Result<()> {
    let (mut place, end) = (volume.to_owned(), volume.join(way));
    for part in way {
        place.push(part);
        match fs::symlink_metadata(&place) {
            Ok(found) if found.is_dir() => {}
            // A directory of the items. As on a kubelet, the mount is lost when they change.
            Ok(_) if place.is_dir() && fs::canonicalize(&place)?.starts_with(fs::canonicalize(volume)?) => {}
            Ok(_) => break,
            Err(_) if place == end && is_file(inner) => create_placeholder(&place)?,
            Err(_) => make_directory(&place, None)?,
        }
    }
    Ok(())
}

/// A part that is not there yet becomes a directory. Containers may have put links into the volume, which must not tell of the machine.
fn is_file(mount: &Mount) -> bool {
    let Some(part) = &mount.sub_path else { return !mount.source.is_dir() };
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let Ok(volume) = open(&mount.source, flags, Mode::empty()) else { return false };
    let found = openat2(volume, part.as_str(), flags, Mode::empty(), ResolveFlags::BENEATH).map(fs::File::from);
    found.is_ok_and(|found| found.metadata().is_ok_and(|found| !found.is_dir()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::resolve::volumes::File;
    use crate::volumes::atomic_writer;

    #[test]
    fn places_are_made_in_volumes_from_the_api_and_outlast_their_renewal() {
        let top = tempfile::tempdir().unwrap();
        let (files, scratch) = (top.path().join("files"), top.path().join("scratch"));
        let (config, secret) = (files.join("config"), files.join("secret"));
        let write = |volume: &Path, content: &str| {
            atomic_writer::write(volume, &[File { path: "key".into(), content: content.into(), mode: 0o644, owner: None }], None).unwrap();
        };
        write(&config, "1");
        write(&secret, "1");
        fs::create_dir(&scratch).unwrap();
        std::os::unix::fs::symlink("/etc/passwd", scratch.join("link")).unwrap();
        let mount = |source: &Path, target: &str, sub_path: Option<&str>| Mount {
            source: source.into(),
            target: target.into(),
            sub_path: sub_path.map(str::to_owned),
            of_pod: true,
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
        make(&mounts, &files).unwrap();
        assert_eq!(fs::read_to_string(config.join("key")).unwrap(), "1");
        write(&config, "2");
        assert!(config.join("cache/deep").is_dir() && config.join("password").is_file() && config.join("spy").is_dir());
        assert!(!scratch.join("tls").exists() && !files.join("out").exists());
    }

    #[test]
    fn a_mount_point_among_the_items_survives_a_refresh_without_changes() {
        let files = tempfile::tempdir().unwrap();
        let config = files.path().join("config");
        let items = [File { path: "conf.d/key".into(), content: "1".into(), mode: 0o644, owner: None }];
        atomic_writer::write(&config, &items, None).unwrap();
        let outer = Mount { source: config.clone(), target: "/app".into(), of_pod: true, ..Mount::default() };
        let inner = Mount { target: "/app/conf.d/copy".into(), sub_path: Some("conf.d/key".into()), ..outer.clone() };
        make(&[outer, inner], files.path()).unwrap();
        atomic_writer::write(&config, &items, None).unwrap();
        assert!(config.join("conf.d/copy").is_file());
    }
}
