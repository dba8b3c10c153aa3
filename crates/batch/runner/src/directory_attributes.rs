//! The attributes of a directory that its stamp does not show.
//!
//! Creating a file in a directory changes its ctime, so that cannot tell whether an item has also set
//! an ACL, which the next item's files would inherit.

use std::{fs::File, io, os::unix::fs::MetadataExt, path::Path};

use rustix::fs::{IFlags, fgetxattr, flistxattr, ioctl_getflags};

/// The largest list or value of extended attributes that Linux allows.
const MAX_XATTR_BYTES: usize = 64 << 10;

/// The owner, inode flags and extended attributes of a directory.
#[derive(PartialEq, Eq)]
pub struct DirectoryAttributes {
    owner: (u32, u32),
    flags: IFlags,
    /// Names and values.
    extended: Vec<(Vec<u8>, Vec<u8>)>,
}

impl DirectoryAttributes {
    /// Reads them. A filesystem without flags or extended attributes counts as having none.
    pub fn read(path: &Path) -> io::Result<Self> {
        let directory = File::open(path)?;
        let metadata = directory.metadata()?;
        let mut buffer = vec![0; MAX_XATTR_BYTES];
        let length = flistxattr(&directory, &mut buffer).unwrap_or(0);
        let names = buffer[..length].to_vec();
        let mut extended = Vec::new();
        for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            let length = fgetxattr(&directory, name, &mut buffer)?;
            extended.push((name.to_vec(), buffer[..length].to_vec()));
        }
        // Flags without a name are the filesystem's own, such as that of an indexed directory.
        let flags = ioctl_getflags(&directory).unwrap_or(IFlags::empty()) & IFlags::all();
        Ok(Self { owner: (metadata.uid(), metadata.gid()), flags, extended })
    }
}
