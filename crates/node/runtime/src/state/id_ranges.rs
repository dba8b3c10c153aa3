//! Allocates the host ID ranges of Pod user namespaces.
//!
//! Ranges are distinct across all data directories of a host and across agent restarts. A claim is
//! a symlink to the sandbox's directory, and lapses when that directory is gone. An account's claim
//! never lapses, because its containers can leave set-user-ID files on the host.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, symlink},
    path::Path,
};

use crate::host::features::IDS_PER_POD;

/// The host-wide directory of claims.
pub const CLAIMS: &str = "/run/piecework-id-ranges";
/// Above the ranges that useradd(8) and systemd-nspawn(1) allocate by default.
const FIRST_ID: u32 = 0x7000_0000;
/// Ends below systemd's range for foreign images, and below 2^31, which some programs mishandle.
const MAX_RANGES: u32 = 4094;
/// The host-wide directory of the accounts' claims, which are symlinks to their UIDs.
pub const ACCOUNT_CLAIMS: &str = "/var/lib/piecework-id-ranges";
/// Above the IDs that directory services assign, and the ranges of other Pods.
const FIRST_ACCOUNT_ID: u32 = 1 << 31;
/// Ends below the invalid ID, 2^32 - 1.
const ACCOUNT_RANGES: u32 = 32_767;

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

/// Claims a range for the account `uid` and returns its first ID. Idempotent.
///
/// The first choice depends only on the UID, so that hosts with a shared filesystem agree.
///
/// # Errors
///
/// Fails if `claims` is not writable or all ranges are taken.
pub fn claim_for_account(claims: &Path, uid: u32) -> io::Result<u32> {
    DirBuilder::new().recursive(true).mode(0o700).create(claims)?;
    let owner = uid.to_string();
    // The next range is likely to be the first choice of the next account.
    for index in [uid % ACCOUNT_RANGES].into_iter().chain(0..ACCOUNT_RANGES) {
        let first_id = FIRST_ACCOUNT_ID + index * IDS_PER_POD;
        let claim = claims.join(first_id.to_string());
        match symlink(&owner, &claim) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => result.and_then(|()| File::open(claims)?.sync_all())?,
        }
        if fs::read_link(claim)? == Path::new(&owner) {
            return Ok(first_id);
        }
    }
    Err(io::Error::other(format!("all {ACCOUNT_RANGES} ranges belong to other accounts")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn accounts_keep_distinct_ranges_that_hosts_agree_on() {
        let [host, other_host] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let claim = |uid| claim_for_account(host.path(), uid).unwrap();
        let first = claim(1000);
        let colliding = claim(1000 + ACCOUNT_RANGES);
        assert_ne!(first, colliding);
        assert_eq!((claim(1000 + ACCOUNT_RANGES), claim(1000)), (colliding, first));
        assert_eq!(claim(2000), claim_for_account(other_host.path(), 2000).unwrap());
    }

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
