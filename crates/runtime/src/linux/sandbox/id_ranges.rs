//! Allocates the host ID ranges of Pod user namespaces.
//!
//! Ranges are distinct across all data directories of a host and across agent restarts. A claim is
//! a symlink to the sandbox's directory, and lapses when that directory is gone.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, symlink},
    path::Path,
};

use crate::linux::features::IDS_PER_POD;

/// The host-wide directory of claims.
pub const CLAIMS: &str = "/run/piecework-id-ranges";
/// Above the ranges that useradd(8) and systemd-nspawn(1) allocate by default.
const FIRST_ID: u32 = 0x7000_0000;
/// Ends below systemd's range for foreign images, and below 2^31, which some programs mishandle.
const MAX_RANGES: u32 = 4094;

/// Claims a range for the existing directory `sandbox` and returns its first ID. Idempotent.
///
/// # Errors
///
/// Fails if `claims` is not writable or all ranges are in use.
pub fn claim(claims: &Path, sandbox: &Path) -> io::Result<u32> {
    DirBuilder::new().recursive(true).mode(0o700).create(claims)?;
    let lock = File::open(claims)?;
    lock.lock()?;
    for entry in fs::read_dir(claims)? {
        let entry = entry?;
        if !entry.path().try_exists()? {
            fs::remove_file(entry.path())?;
        } else if fs::read_link(entry.path())? == sandbox {
            return entry.file_name().to_string_lossy().parse().map_err(io::Error::other);
        }
    }
    for first_id in (0..MAX_RANGES).map(|index| FIRST_ID + index * IDS_PER_POD) {
        match symlink(sandbox, claims.join(first_id.to_string())) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => return result.map(|()| first_id),
        }
    }
    Err(io::Error::other(format!("all {MAX_RANGES} ranges are in use: wait for Pods to finish")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn range_is_held_until_its_sandbox_is_gone() {
        let [claims, first, second, third] = [(); 4].map(|()| tempfile::tempdir().unwrap());
        let claim = |sandbox: &Path| claim(claims.path(), sandbox).unwrap();
        assert_eq!(claim(first.path()), FIRST_ID);
        assert_eq!(claim(second.path()), FIRST_ID + IDS_PER_POD);
        drop(first);
        assert_eq!(claim(second.path()), FIRST_ID + IDS_PER_POD);
        assert_eq!(claim(third.path()), FIRST_ID);
    }
}
