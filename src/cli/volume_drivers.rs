//! Parses `--volume-driver`, and rejects mappings through which a Pod could leave its directory.

use std::{collections::BTreeMap, os::unix::fs::MetadataExt, path::Path};

use anyhow::bail;
use piecework_api::InvalidValue;
use rustix::fs::{StatVfsMountFlags, statvfs};

/// Splits `DRIVER=DIR`.
pub(super) fn parse(text: &str) -> Result<(String, String), InvalidValue> {
    let refuse = |reason: &str| Err(InvalidValue::new(reason));
    let (driver, directory) = text.split_once('=').unwrap_or_default();
    if driver.is_empty() || driver.contains(',') || !directory.starts_with('/') {
        return refuse("expected one driver and an absolute path: a.example.com=/srv/a");
    }
    let mut follows_attribute = false;
    for part in directory.split('/').filter(|part| !part.is_empty()) {
        let key = part.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        if key == Some("") || key.unwrap_or(part).contains(['{', '}']) {
            return refuse(&format!(
                "{part}: a placeholder is a whole component with a name in braces"
            ));
        }
        let is_attribute = key.is_some_and(|key| key != "namespace");
        if follows_attribute && !is_attribute {
            return refuse(&format!("{part} must come before the attributes, which Pods choose"));
        }
        follows_attribute = is_attribute;
    }
    Ok((driver.into(), directory.into()))
}

/// Returns the directories by driver, and logs a warning for each one that endangers the host.
pub(super) fn collect(mappings: &[(String, String)]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut drivers = BTreeMap::new();
    for (driver, directory) in mappings {
        if drivers.insert(driver.clone(), directory.clone()).is_some() {
            bail!("--volume-driver names {driver} twice; remove one");
        }
        let root = find_fixed_prefix(directory);
        for (_, other) in mappings.iter().filter(|(_, other)| other != directory) {
            // A Pod with the outer one could replace the inner one with a link.
            if root.starts_with(find_fixed_prefix(other)) {
                bail!("--volume-driver: {directory} overlaps {other}; use separate directories");
            }
        }
        if rustix::process::geteuid().is_root() && exposes_setuid_files(root) {
            tracing::warn!(
                "a Pod that runs as root can leave a set-user-ID program for local users in {}; \
                 mount it with nosuid, or put it in a directory that only root can enter",
                root.display()
            );
        }
    }
    Ok(drivers)
}

fn find_fixed_prefix(directory: &str) -> &Path {
    Path::new(directory.split('{').next().unwrap_or(directory))
}

fn exposes_setuid_files(root: &Path) -> bool {
    let is_closed = |path: &Path| {
        path.metadata().is_ok_and(|found| found.uid() == 0 && found.mode() & 0o011 == 0)
    };
    !root.ancestors().skip(1).any(is_closed)
        && statvfs(root).is_ok_and(|stats| !stats.f_flag.contains(StatVfsMountFlags::NOSUID))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_ambiguous_and_nested_mappings() {
        let accepts = |flags: &str| {
            let mappings: Result<Vec<_>, _> = flags.split(' ').map(parse).collect();
            mappings.is_ok_and(|mappings| collect(&mappings).is_ok())
        };
        assert!(accepts("a=/x b=/x c=/xy/{namespace}/{bucket}"));
        for flags in
            ["a=x", "a=/{}", "a=/x{b}", "a=/{b}/{namespace}", "a=/x a=/y", "a=/x/y b=/x/{b}"]
        {
            assert!(!accepts(flags), "{flags}");
        }
    }
}
