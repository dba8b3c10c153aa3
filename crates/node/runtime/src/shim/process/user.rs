//! Resolves `user[:group]` against the image's `/etc/passwd` and `/etc/group`.
//!
//! A numeric ID is never matched as a name. Otherwise an image or volume could name root after the
//! UID that a Pod must run as.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::{ContainerSpec, Error, safe_path};

/// Largest user database that is read, in bytes.
const MAX_DATABASE_BYTES: u64 = 1 << 20;

/// The highest numeric UID or GID, as in runc.
const MAX_ID: i64 = i32::MAX as i64;

/// The resolved user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedUser {
    pub uid: u32,
    pub gid: u32,
    /// The supplementary GIDs, sorted and including `gid`.
    pub groups: Vec<u32>,
    pub home: String,
}

/// Resolves a user inside `root`. With `merge_groups`, the user's group memberships in the image
/// are included.
///
/// # Errors
///
/// Fails if the files are unreadable, a name is unknown or an ID is out of range.
pub fn resolve(
    root: &Path,
    user: &str,
    supplemental: &[u32],
    merge_groups: bool,
) -> Result<ResolvedUser, Error> {
    let read = |path: &str| {
        safe_path::read_text(root, path, MAX_DATABASE_BYTES)
            .map(Option::unwrap_or_default)
            .map_err(|error| Error::Failed(format!("read {path} of the image: {error}")))
    };
    resolve_in(&read("/etc/passwd")?, &read("/etc/group")?, user, supplemental, merge_groups)
        .map_err(Error::Failed)
}

/// Resolves a container's user before its layers are mounted, from the topmost copy of each file.
/// Returns `None` if they do not define it.
pub fn resolve_in_layers(spec: &ContainerSpec) -> Option<ResolvedUser> {
    let [passwd, group] = ["/etc/passwd", "/etc/group"].map(|path| {
        let mut layers = spec.layers.iter().rev();
        layers
            .find_map(|layer| safe_path::read_text(layer, path, MAX_DATABASE_BYTES).ok()?)
            .unwrap_or_default()
    });
    let merge_groups = !spec.security.strict_groups;
    resolve_in(&passwd, &group, &spec.user, &spec.supplemental_groups, merge_groups).ok()
}

struct PasswdEntry<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

fn parse_passwd(passwd: &str) -> impl Iterator<Item = PasswdEntry<'_>> {
    passwd.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split(':').collect();
        Some(PasswdEntry {
            name: fields.first()?,
            uid: parse_id_field(fields.get(2)?)?,
            gid: parse_id_field(fields.get(3)?)?,
            home: fields.get(5).unwrap_or(&""),
        })
    })
}

/// Rejects `u32::MAX`, which `setresuid` treats as "unchanged" and would leave the process as root.
fn parse_id_field(field: &str) -> Option<u32> {
    field.parse().ok().filter(|id| *id != u32::MAX)
}

/// Returns `None` if `value` is a name.
fn parse_numeric_id(value: &str) -> Result<Option<u32>, String> {
    match value.parse::<i64>() {
        Err(_) => Ok(None),
        Ok(id) if (0..=MAX_ID).contains(&id) => Ok(Some(id as u32)),
        Ok(_) => Err(format!("user or group ID {value} is not in the range 0 to {MAX_ID}")),
    }
}

fn resolve_in(
    passwd: &str,
    group: &str,
    user: &str,
    supplemental: &[u32],
    merge_groups: bool,
) -> Result<ResolvedUser, String> {
    let (user, requested_group) = match user.split_once(':') {
        Some((user, group)) => (user, Some(group).filter(|group| !group.is_empty())),
        None => (user, None),
    };
    let user = if user.is_empty() { "0" } else { user };
    let numeric_uid = parse_numeric_id(user)?;
    let entry = parse_passwd(passwd)
        .find(|entry| numeric_uid.map_or(entry.name == user, |uid| entry.uid == uid));
    let uid = numeric_uid
        .or(entry.as_ref().map(|entry| entry.uid))
        .ok_or_else(|| format!("unable to find user {user}: no matching entries in passwd file"))?;
    let find_gid = |name: &str| {
        group.lines().find_map(|line| {
            let mut fields = line.split(':');
            (fields.next() == Some(name)).then(|| parse_id_field(fields.nth(1)?))?
        })
    };
    let gid = match requested_group {
        Some(name) => parse_numeric_id(name)?.or_else(|| find_gid(name)).ok_or_else(|| {
            format!("unable to find group {name}: no matching entries in group file")
        })?,
        None => entry.as_ref().map_or(0, |entry| entry.gid),
    };
    // The image's memberships apply even if a primary group was specified.
    let mut groups: Vec<u32> = entry
        .as_ref()
        .filter(|_| merge_groups)
        .map(|entry| list_memberships(group, entry.name).collect())
        .unwrap_or_default();
    groups.extend(supplemental);
    if !groups.contains(&gid) {
        // Explicit, so that the shim's own groups are never inherited.
        groups.insert(0, gid);
    }
    groups.sort_unstable();
    groups.dedup();
    let home =
        entry.map(|entry| entry.home).filter(|home| !home.is_empty()).unwrap_or("/").to_owned();
    Ok(ResolvedUser { uid, gid, groups, home })
}

fn list_memberships<'a>(group: &'a str, user: &'a str) -> impl Iterator<Item = u32> + 'a {
    group.lines().filter_map(move |line| {
        let fields: Vec<&str> = line.split(':').collect();
        let member = fields.get(3)?.split(',').any(|member| member == user);
        if member { parse_id_field(fields.get(2)?) } else { None }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\n\
        app:x:1000:1001::/home/app:/bin/sh\n\
        12:x:77:78::/twelve:\n\
        4242:x:0:0::/:\n\
        ghost:x:4294967295:5::/:\n\
        broken line\n";
    const GROUP: &str = "root:x:0:\n7:x:0:\napp:x:1001:\nwheel:x:10:root,app\naudio:x:29:app\n";

    #[test]
    fn users_and_groups() {
        type Resolved<'a> = Result<(u32, u32, &'a [u32], &'a str), &'a str>;
        let rows: &[(&str, &[u32], Resolved<'_>)] = &[
            ("", &[], Ok((0, 0, &[0, 10], "/root"))),
            ("app", &[], Ok((1000, 1001, &[10, 29, 1001], "/home/app"))),
            ("1000", &[5], Ok((1000, 1001, &[5, 10, 29, 1001], "/home/app"))),
            ("app:wheel", &[], Ok((1000, 10, &[10, 29], "/home/app"))),
            ("4242", &[], Ok((4242, 0, &[0], "/"))),
            ("4242:4343", &[7], Ok((4242, 4343, &[7, 4343], "/"))),
            // Numeric IDs ignore entries with numeric names.
            ("12", &[], Ok((12, 0, &[0], "/"))),
            ("77", &[], Ok((77, 78, &[78], "/twelve"))),
            ("app:7", &[], Ok((1000, 7, &[7, 10, 29], "/home/app"))),
            ("+0", &[], Ok((0, 0, &[0, 10], "/root"))),
            (
                "4294967295",
                &[],
                Err("user or group ID 4294967295 is not in the range 0 to 2147483647"),
            ),
            (
                "app:2147483648",
                &[],
                Err("user or group ID 2147483648 is not in the range 0 to 2147483647"),
            ),
            ("-1", &[], Err("user or group ID -1 is not in the range 0 to 2147483647")),
            ("ghost", &[], Err("unable to find user ghost: no matching entries in passwd file")),
            ("nobody", &[], Err("unable to find user nobody: no matching entries in passwd file")),
            ("app:none", &[], Err("unable to find group none: no matching entries in group file")),
        ];
        for (user, supplemental, expected) in rows {
            let expected = match expected {
                Ok((uid, gid, groups, home)) => Ok(ResolvedUser {
                    uid: *uid,
                    gid: *gid,
                    groups: groups.to_vec(),
                    home: (*home).into(),
                }),
                Err(text) => Err((*text).to_owned()),
            };
            assert_eq!(resolve_in(PASSWD, GROUP, user, supplemental, true), expected, "{user}");
        }
        assert_eq!(
            resolve_in(PASSWD, GROUP, "app", &[5], false).map(|user| user.groups),
            Ok(vec![5, 1001])
        );
    }
}
