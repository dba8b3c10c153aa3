//! The layers below the one that is being unpacked. Archives may leave directories out that were there before; such a directory must look
//! as it did, because containers see the uppermost layer's: `/tmp` would not be everybody's any more.
//!
//! In: unpacked layers, and directories that a new layer has without describing them. Out: these directories with the owner, the mode and
//! the attributes that they have below, as containerd does it. Never: follows a link; changes a layer below.

use super::confined_dir::{Beneath, Place};
use super::unpack::{fine_without_owner, is_for_programs};
use crate::Error;
use rustix::{
    fd::OwnedFd,
    fs::{self, Gid, Mode, OFlags, ResolveFlags, Uid, XattrFlags},
    io::Errno,
};
use std::path::{Path, PathBuf};

/// Their roots, the highest first.
#[derive(Debug)]
pub struct Lower(Vec<OwnedFd>);

impl Lower {
    /// `layers`: the lowest first, as an image has them.
    pub fn open(layers: &[PathBuf]) -> Result<Self, Error> {
        let mut roots = Vec::new();
        for layer in layers.iter().rev() {
            let root = fs::open(layer, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
            roots.push(root.map_err(|e| Error::io(format!("open {}", layer.display()), e.into()))?);
        }
        Ok(Self(roots))
    }

    /// Makes the new directories of `place`, which is in `layer`, look like those that they lie over.
    pub fn dress(&self, layer: &Beneath, place: &Place) -> Result<(), Errno> {
        let mut new: Vec<&Path> = place.path.ancestors().take(place.made).collect();
        new.reverse();
        for path in new {
            // Where there was nothing, there was nothing further in.
            let Some(below) = self.directory(path)? else { break };
            copy_attributes(&below, &layer.directory(path)?)?;
        }
        Ok(())
    }

    /// The uppermost directory of this path, unless something else hides it.
    fn directory(&self, path: &Path) -> Result<Option<OwnedFd>, Errno> {
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        for layer in &self.0 {
            match fs::openat2(layer, path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty(), resolve) {
                Ok(directory) => return Ok(Some(directory)),
                Err(Errno::NOENT) => {}
                // A file, a link, or the mark of a deletion.
                Err(Errno::NOTDIR | Errno::LOOP) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

fn copy_attributes(from: &OwnedFd, to: &OwnedFd) -> Result<(), Errno> {
    let (old, new) = (fs::fstat(from)?, fs::fstat(to)?);
    // Whoever is not root cannot change owners, and has none to change.
    if (old.st_uid, old.st_gid) != (new.st_uid, new.st_gid) {
        fine_without_owner(fs::fchown(to, Some(Uid::from_raw(old.st_uid)), Some(Gid::from_raw(old.st_gid))))?;
    }
    fs::fchmod(to, Mode::from_raw_mode(old.st_mode & 0o7777))?;
    let mut names = vec![0u8; fs::flistxattr_query(from)?];
    let length = fs::flistxattr(from, &mut names)?;
    for name in names[..length].split(|byte| *byte == 0).filter(|name| is_for_programs(name)) {
        let mut value = vec![0u8; fs::fgetxattr_query(from, name)?];
        let length = fs::fgetxattr(from, name, &mut value)?;
        fs::fsetxattr(to, name, &value[..length], XattrFlags::empty())?;
    }
    Ok(())
}
