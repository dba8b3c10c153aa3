//! Gives a volume that outlives Pods to the Pod's group (`fsGroup`), as upstream does: group, `rw` for it, and new entries inherit it.
//!
//! In: a directory. Out: changed owners and modes, where the filesystem lets them be changed. Never: opens a file; follows a link in it,
//! also one that a container puts in place meanwhile: every step is from a descriptor of the directory before.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{AtFlags, Gid, Mode, OFlags, chownat, openat};
use rustix::io::Errno;

/// For the group: read and write; on directories also to enter, and inherit.
const FILE_BITS: u32 = 0o660;
const DIRECTORY_BITS: u32 = 0o2770;
/// Deeper trees are refused: every level holds a descriptor.
const MAX_DEPTH: usize = 256;

/// `on_mismatch`: only when the top does not show that it was done before.
pub fn give(path: &Path, group: u32, on_mismatch: bool) -> io::Result<()> {
    let mut refused = None;
    pass_over(give_all(path, group, on_mismatch, &mut refused), &mut refused)?;
    if let Some(error) = refused {
        tracing::warn!(path = %path.display(), group, %error, "not everything in a volume could be given to the group of its Pod");
    }
    Ok(())
}

/// As upstream, what must not be changed stays as it is: on a network filesystem root may have no rights, and a disk can be read-only.
/// Whether a Pod can work with it shows when it runs. The first refusal is kept.
fn pass_over(result: io::Result<()>, refused: &mut Option<io::Error>) -> io::Result<()> {
    use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem, Unsupported};
    match result {
        Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | Unsupported) => {
            refused.get_or_insert(error);
            Ok(())
        }
        result => result,
    }
}

fn give_all(path: &Path, group: u32, on_mismatch: bool, refused: &mut Option<io::Error>) -> io::Result<()> {
    // The way to the volume is the administrator's, and may be a link: the mount follows it too.
    let top = std::fs::OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(path)?;
    if on_mismatch && is_given(&top.metadata()?, group) {
        return Ok(());
    }
    below(&top, group, 0, refused)?;
    // Last, because it is what shows that everything below is done.
    own(&top, group, DIRECTORY_BITS)
}

fn is_given(found: &Metadata, group: u32) -> bool {
    found.gid() == group && found.mode() & DIRECTORY_BITS == DIRECTORY_BITS
}

fn below(directory: &File, group: u32, depth: usize, refused: &mut Option<io::Error>) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!("more than {MAX_DEPTH} directories within each other")));
    }
    // This link of the kernel's leads to the open directory, wherever it is now.
    for entry in std::fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))? {
        let name = entry?.file_name();
        let name = name.as_os_str();
        // As a place only: to open a device or a pipe can do something, and a container may have made any in its volume.
        let fd = match openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()) {
            Ok(fd) => fd,
            // Deleted meanwhile.
            Err(Errno::NOENT) => continue,
            Err(error) => {
                pass_over(Err(error.into()), refused)?;
                continue;
            }
        };
        let place = File::from(fd);
        let kind = place.metadata()?.file_type();
        let given = if kind.is_dir() {
            pass_over(below(&place, group, depth + 1, refused), refused)?;
            own(&place, group, DIRECTORY_BITS)
        } else if kind.is_symlink() {
            give_place(&place, group)
        } else {
            own(&place, group, FILE_BITS)
        };
        pass_over(given, refused)?;
    }
    Ok(())
}

/// `place` may be open as a place only (`O_PATH`), but is no link.
fn own(place: &File, group: u32, bits: u32) -> io::Result<()> {
    let found = place.metadata()?;
    if found.gid() != group {
        give_place(place, group)?;
    }
    // A change of the group may have taken bits away.
    let wanted = (found.mode() & 0o7777) | bits;
    if place.metadata()?.mode() & 0o7777 != wanted {
        // There is no fchmod for a place.
        std::fs::set_permissions(format!("/proc/self/fd/{}", place.as_raw_fd()), Permissions::from_mode(wanted))?;
    }
    Ok(())
}

fn give_place(place: &File, group: u32) -> io::Result<()> {
    Ok(chownat(place, "", None, Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;
    use std::os::unix::fs::symlink;

    use nix::mount::{MntFlags, MsFlags, mount, umount2};

    use super::*;

    #[test]
    #[ignore = "requires root"]
    fn a_volume_that_cannot_be_given_is_taken_as_it_is() {
        let volume = tempfile::tempdir().unwrap();
        let root = volume.path();
        mount(Some("tmpfs"), root, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        fs::write(root.join("data"), "x").unwrap();
        mount(None::<&str>, root, None::<&str>, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, None::<&str>).unwrap();
        let given = give(root, 4321, false);
        let group = fs::metadata(root.join("data")).unwrap().gid();
        umount2(root, MntFlags::MNT_DETACH).unwrap();
        given.unwrap();
        assert_ne!(group, 4321);
    }

    #[test]
    #[ignore = "requires root"]
    fn everything_below_is_given_and_links_are_not_followed() {
        let outside = tempfile::tempdir().unwrap();
        fs::write(outside.path().join("secret"), "x").unwrap();
        fs::set_permissions(outside.path().join("secret"), fs::Permissions::from_mode(0o600)).unwrap();
        let volume = tempfile::tempdir().unwrap();
        let root = volume.path();
        fs::create_dir_all(root.join("d/e")).unwrap();
        fs::write(root.join("d/e/f"), "x").unwrap();
        fs::set_permissions(root.join("d/e/f"), fs::Permissions::from_mode(0o700)).unwrap();
        symlink(outside.path(), root.join("d/out")).unwrap();
        symlink(outside.path().join("secret"), root.join("link")).unwrap();
        // Whoever opens a socket fails: it stands for all that must not be opened, such as terminals.
        let _socket = std::os::unix::net::UnixListener::bind(root.join("d/socket")).unwrap();
        fs::set_permissions(root.join("d/socket"), fs::Permissions::from_mode(0o600)).unwrap();
        let shown = |path: &Path| {
            let found = fs::symlink_metadata(path).unwrap();
            (found.gid(), found.mode() & 0o7777)
        };
        let before = shown(&outside.path().join("secret"));
        symlink(root, outside.path().join("way")).unwrap();
        give(&outside.path().join("way"), 4321, true).unwrap();
        assert_eq!(shown(&root.join("d/e/f")), (4321, 0o760));
        assert_eq!((shown(&root.join("d/e")).0, shown(&root.join("d/e")).1 & 0o2770), (4321, 0o2770));
        assert_eq!(shown(&root.join("link")).0, 4321);
        assert_eq!(shown(&root.join("d/socket")), (4321, 0o660));
        assert_eq!(shown(&outside.path().join("secret")), before);
        fs::write(root.join("later"), "x").unwrap();
        fs::set_permissions(root.join("later"), fs::Permissions::from_mode(0o600)).unwrap();
        give(root, 4321, true).unwrap();
        assert_eq!(shown(&root.join("later")), (4321, 0o600), "the top says that it was done");
        give(root, 4321, false).unwrap();
        assert_eq!(shown(&root.join("later")).1, 0o660);
    }
}
