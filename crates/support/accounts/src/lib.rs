//! Looks up Unix accounts and groups in the host's name service (NSS).
//!
//! Every lookup blocks, for as long as a directory server takes to answer. `None` is a definite
//! answer; a result that an outage could explain is an error.

mod expiry;
mod outage;

use std::{ffi::CString, io, path::PathBuf};

pub use expiry::has_expired;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
pub use outage::check_group_sources;
use outage::confirm;

/// A Unix account, as it would be after a new login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    pub name: String,
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    /// All groups, including the primary one.
    pub groups: Vec<u32>,
    pub home: PathBuf,
}

impl Account {
    /// Returns the account with this name, if there is one.
    pub fn find_by_name(name: &str) -> io::Result<Option<Self>> {
        confirm("passwd", User::from_name(name))?.map(Self::load_groups).transpose()
    }

    /// Returns the first account with this UID, if there is one.
    pub fn find_by_uid(uid: u32) -> io::Result<Option<Self>> {
        confirm("passwd", User::from_uid(Uid::from_raw(uid)))?.map(Self::load_groups).transpose()
    }

    fn load_groups(user: User) -> io::Result<Self> {
        let groups = getgrouplist(&CString::new(user.name.as_str())?, user.gid)?;
        // The list is incomplete if the account's directory has failed meanwhile.
        confirm("passwd", User::from_uid(user.uid))?;
        Ok(Self {
            name: user.name,
            uid: user.uid.as_raw(),
            gid: user.gid.as_raw(),
            groups: groups.into_iter().map(Gid::as_raw).collect(),
            home: user.dir,
        })
    }
}

/// Returns the GID of the group with this name, if there is one.
pub fn find_group_id(name: &str) -> io::Result<Option<u32>> {
    Ok(confirm("group", Group::from_name(name))?.map(|group| group.gid.as_raw()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_root_with_its_primary_group() {
        let root = Account::find_by_uid(0).unwrap().unwrap();
        assert!(root.groups.contains(&root.gid));
        assert_eq!(Account::find_by_name(&root.name).unwrap(), Some(root));
        assert!(!matches!(Account::find_by_name("no such account"), Ok(Some(_))));
    }
}
