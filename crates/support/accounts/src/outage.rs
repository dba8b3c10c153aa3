//! Detects outages that NSS does not report.
//!
//! NSS returns the answer of the last source that it asked, so a later source turns a directory's
//! failure into "not found". A list of groups just leaves out the sources that failed.

use std::{
    fs, io,
    sync::atomic::{AtomicBool, Ordering},
};

use nix::{errno::Errno, unistd::Group};

const LOCAL_SOURCES: [&str; 5] = ["files", "systemd", "compat", "db", "altfiles"];

/// Passes on the result of a lookup in `database`, unless "not found" could be an outage.
pub fn confirm<T>(database: &str, result: nix::Result<Option<T>>) -> io::Result<Option<T>> {
    let found = result.map_err(describe)?;
    let read_config = || fs::read_to_string("/etc/nsswitch.conf").unwrap_or_default();
    if found.is_none() && can_hide_outage(&read_config(), database) {
        return Err(io::Error::other("it does not exist, or the name service is unavailable"));
    }
    Ok(found)
}

/// Checks that an account's groups would be complete.
///
/// # Errors
///
/// Fails if a source of groups has stopped answering. One that has never answered is ignored: many
/// hosts list an unused `sss`.
pub fn check_group_sources() -> io::Result<()> {
    static HAS_ANSWERED: AtomicBool = AtomicBool::new(false);
    match Group::from_name("piecework-no-such-group") {
        Ok(_) => HAS_ANSWERED.store(true, Ordering::Relaxed),
        Err(errno) if HAS_ANSWERED.load(Ordering::Relaxed) => return Err(describe(errno)),
        Err(_) => {}
    }
    Ok(())
}

fn describe(errno: Errno) -> io::Error {
    io::Error::other(format!("the name service is unavailable ({errno:?})"))
}

fn can_hide_outage(nsswitch: &str, database: &str) -> bool {
    let line = nsswitch.lines().find_map(|line| line.strip_prefix(database)?.strip_prefix(':'));
    let words = line.unwrap_or_default().split_whitespace();
    let mut sources = Vec::from_iter(words.take_while(|word| !word.starts_with('#')));
    sources.retain(|word| !word.contains('='));
    // nslcd reports its failures. Caching daemons can answer "not found" while they are offline.
    sources.pop_if(|last| *last == "ldap");
    sources.iter().any(|source| !LOCAL_SOURCES.contains(source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absence_is_certain_only_if_every_failure_would_be_reported() {
        for (sources, expected) in [
            ("", false),
            ("files [SUCCESS=merge] systemd # sss", false),
            ("files systemd ldap", false),
            ("files ldap systemd", true),
            ("ldap files", true),
            ("files sss", true),
        ] {
            let nsswitch = format!("passwd: files nis\n#group: nis\ngroup:\t{sources}\n");
            assert_eq!(can_hide_outage(&nsswitch, "group"), expected, "{sources}");
        }
    }
}
