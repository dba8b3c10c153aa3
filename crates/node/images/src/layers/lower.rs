//! Inherits directory attributes from lower layers, as containerd does.
//!
//! An archive may omit parent directories that exist in a lower layer. overlayfs shows the topmost
//! directory's attributes, so owner, mode and xattrs must be copied up. Otherwise `/tmp`, for
//! example, would stop being world-writable. Symlinks are not followed.

use std::path::{Path, PathBuf};

use rustix::{
    fd::OwnedFd,
    fs::{self, Gid, Mode, OFlags, ResolveFlags, Uid, XattrFlags},
    io::Errno,
};

use super::{
    confined_dir::{ConfinedDir, ResolvedDir},
    unpack::{ignore_unmapped_id, is_user_xattr},
};
use crate::Error;

/// The root directories of the lower layers, topmost first.
#[derive(Debug)]
pub struct LowerLayers(Vec<OwnedFd>);

impl LowerLayers {
    /// Opens `layers`, given lowest first.
    pub fn open(layers: &[PathBuf]) -> Result<Self, Error> {
        let mut roots = Vec::new();
        for layer in layers.iter().rev() {
            let root = fs::open(layer, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
            roots.push(root.map_err(|e| Error::io(format!("open {}", layer.display()), e.into()))?);
        }
        Ok(Self(roots))
    }

    /// Copies lower-layer attributes to the directories just created for `resolved` in `layer`.
    pub fn inherit_attributes(
        &self,
        layer: &ConfinedDir,
        resolved: &ResolvedDir,
    ) -> Result<(), Errno> {
        let mut created_paths: Vec<&Path> =
            resolved.path.ancestors().take(resolved.created).collect();
        created_paths.reverse();
        for path in created_paths {
            // A missing directory has no descendants either.
            let Some(lower) = self.open_topmost_directory(path)? else { break };
            copy_attributes(&lower, &layer.open_dir(path)?)?;
        }
        Ok(())
    }

    /// Opens the topmost directory at `path`, unless a non-directory hides it.
    fn open_topmost_directory(&self, path: &Path) -> Result<Option<OwnedFd>, Errno> {
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        for layer in &self.0 {
            match fs::openat2(
                layer,
                path,
                OFlags::DIRECTORY | OFlags::CLOEXEC,
                Mode::empty(),
                resolve,
            ) {
                Ok(directory) => return Ok(Some(directory)),
                Err(Errno::NOENT) => {}
                // A file, symlink or whiteout.
                Err(Errno::NOTDIR | Errno::LOOP) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}

fn copy_attributes(from: &OwnedFd, to: &OwnedFd) -> Result<(), Errno> {
    let source_stat = fs::fstat(from)?;
    let target_stat = fs::fstat(to)?;
    // Skip a redundant chown. For unprivileged users the owners always match.
    if (source_stat.st_uid, source_stat.st_gid) != (target_stat.st_uid, target_stat.st_gid) {
        ignore_unmapped_id(fs::fchown(
            to,
            Some(Uid::from_raw(source_stat.st_uid)),
            Some(Gid::from_raw(source_stat.st_gid)),
        ))?;
    }
    fs::fchmod(to, Mode::from_raw_mode(source_stat.st_mode & 0o7777))?;
    let mut names = vec![0u8; fs::flistxattr_query(from)?];
    let length = fs::flistxattr(from, &mut names)?;
    for name in names[..length].split(|byte| *byte == 0).filter(|name| is_user_xattr(name)) {
        let mut value = vec![0u8; fs::fgetxattr_query(from, name)?];
        let length = fs::fgetxattr(from, name, &mut value)?;
        fs::fsetxattr(to, name, &value[..length], XattrFlags::empty())?;
    }
    Ok(())
}
