//! Volumes that an image declares (`VOLUME` in a Dockerfile).
//!
//! As with containerd, each is a directory of the node that starts as a copy of what the image has
//! there, and lasts for one run of the container. The copy is made after `pivot_root` and before
//! the Pod's volumes are mounted, so no link in the image can lead to the host's files.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::{self, File, Metadata},
    io::{self, Read, Seek, SeekFrom},
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::fs::{MetadataExt, lchown, symlink},
    },
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    sys::{
        stat::{Mode, SFlag, UtimensatFlags, fstat, mknod, utimensat},
        time::TimeSpec,
    },
    unistd::{Whence, lseek},
};

use crate::{
    Error,
    error::Context as _,
    safe_path,
    state::{overlay, records::StartIntent},
    sys::mount,
};

/// A directory of the node as a detached mount, and the path that the image declares.
pub struct ImageVolume {
    pub tree: OwnedFd,
    pub target: String,
}

impl ImageVolume {
    /// Creates the container's volumes, still empty. Runs in the host's mount namespace.
    ///
    /// # Errors
    ///
    /// Fails if a target is not below the root or a directory cannot be created.
    pub fn create_all(intent: &StartIntent) -> Result<Vec<Self>, Error> {
        let create = |(index, target): (usize, &String)| {
            let step = || format!("create image volume {target}");
            if !target.starts_with('/') || target.trim_matches('/').is_empty() {
                return Err(Error::Failed(format!("{}: not a directory below the root", step())));
            }
            let directory = intent.root.join(overlay::VOLUMES).join(index.to_string());
            fs::create_dir_all(&directory).context(step)?;
            Ok(ImageVolume {
                tree: mount::open_private_tree(&directory).context(step)?,
                target: target.clone(),
            })
        };
        intent.spec.image_volumes.iter().enumerate().map(create).collect()
    }

    /// Copies the image's content into the volume. Runs inside the container's root.
    ///
    /// Returns false if the volume must be skipped, because it would cover the root or a part of
    /// `/proc`, `/sys` or `/dev`.
    pub fn populate(&self) -> Result<bool, Error> {
        let populate = || -> io::Result<bool> {
            let root = Path::new("/");
            let target = Path::new(&self.target);
            safe_path::create_dir_all(root, target)?;
            let Some(source) = locate_in_image(&safe_path::open_path(root, target)?)? else {
                return Ok(false);
            };
            copy_tree(&source, &descriptor_path(&self.tree).join("."))?;
            Ok(true)
        };
        populate().context(|| format!("populate image volume {}", self.target))
    }
}

/// Returns the path of `directory` if it is below the root and on the root filesystem, which no
/// other container can modify during the copy.
fn locate_in_image(directory: &OwnedFd) -> io::Result<Option<PathBuf>> {
    // Check the descriptor: another container can replace a path in the Pod's `/dev/shm`.
    if fstat(directory.as_fd())?.st_dev != fs::metadata("/")?.dev() {
        return Ok(None);
    }
    let path = fs::read_link(descriptor_path(directory))?;
    Ok(path.parent().is_some().then_some(path))
}

fn descriptor_path(descriptor: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", descriptor.as_raw_fd()).into()
}

/// Copies like `cp -a source/. destination`, into an empty directory.
fn copy_tree(source: &Path, destination: &Path) -> io::Result<()> {
    let mut hard_links: BTreeMap<(u64, u64), PathBuf> = BTreeMap::new();
    // A directory's times and default ACL must be set after its entries exist.
    for entry in piecework_fs::walk_tree(source).contents_first(true) {
        let entry = entry.map_err(piecework_fs::convert_walk_error)?;
        let from = entry.path();
        let metadata = from.symlink_metadata()?;
        let to = destination.join(from.strip_prefix(source).map_err(io::Error::other)?);
        if metadata.is_dir() {
            fs::create_dir_all(&to)?;
        } else {
            to.parent().map_or(Ok(()), fs::create_dir_all)?;
            match hard_links.entry((metadata.dev(), metadata.ino())) {
                Entry::Occupied(first) => {
                    fs::hard_link(first.get(), &to)?;
                    continue;
                }
                Entry::Vacant(slot) if metadata.nlink() > 1 => {
                    slot.insert(to.clone());
                }
                Entry::Vacant(_) => {}
            }
            copy_content(from, &to, &metadata)?;
        }
        copy_metadata(from, &to, &metadata)?;
    }
    Ok(())
}

fn copy_content(from: &Path, to: &Path, metadata: &Metadata) -> io::Result<()> {
    if metadata.is_symlink() {
        return symlink(fs::read_link(from)?, to);
    }
    if !metadata.is_file() {
        return Ok(mknod(
            to,
            SFlag::from_bits_truncate(metadata.mode()),
            Mode::empty(),
            metadata.rdev(),
        )?);
    }
    let mut from = File::open(from)?;
    let mut to = File::create_new(to)?;
    // Holes stay holes: a small layer can hold a sparse file of many GiB.
    let mut end = 0;
    loop {
        let start = match lseek(from.as_fd(), end, Whence::SeekData) {
            Err(Errno::ENXIO) => return to.set_len(metadata.len()),
            result => result?,
        };
        end = lseek(from.as_fd(), start, Whence::SeekHole)?;
        from.seek(SeekFrom::Start(start as u64))?;
        to.seek(SeekFrom::Start(start as u64))?;
        io::copy(&mut (&from).take((end - start) as u64), &mut to)?;
    }
}

fn copy_metadata(from: &Path, to: &Path, metadata: &Metadata) -> io::Result<()> {
    // First, because it clears the setuid bit and file capabilities.
    lchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    if !metadata.is_symlink() {
        fs::set_permissions(to, metadata.permissions())?;
    }
    // The SELinux label is the host's, not the image's.
    for name in xattr::list(from)?.filter(|name| name != "security.selinux") {
        if let Some(value) = xattr::get(from, &name)? {
            xattr::set(to, &name, &value)?;
        }
    }
    let accessed = TimeSpec::new(metadata.atime(), metadata.atime_nsec());
    let modified = TimeSpec::new(metadata.mtime(), metadata.mtime_nsec());
    Ok(utimensat(nix::fcntl::AT_FDCWD, to, &accessed, &modified, UtimensatFlags::NoFollowSymlink)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_shared_directory_is_skipped_even_if_its_path_now_leads_into_the_image() {
        let shared = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = shared.path().join("volume");
        fs::create_dir(&path).unwrap();
        let directory = OwnedFd::from(File::open(&path).unwrap());
        fs::remove_dir(&path).unwrap();
        symlink("/", fs::read_link(descriptor_path(&directory)).unwrap()).unwrap();
        assert_eq!(locate_in_image(&directory).unwrap(), None);
    }
}
