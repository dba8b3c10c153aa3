//! Limits on the age and size of the archive.

mod applier;
mod delivered;
mod leases;
mod policy;

use std::{io, path::Path, time::Duration};

pub(crate) use applier::apply;
pub use delivered::NamespaceSize;
pub use leases::LeaseRequest;
pub(crate) use leases::TABLE as LEASES;
use piecework_fs::private;
use serde::{Deserialize, Serialize};

/// The archive's limits. They are outside the database, so that its damage cannot reset them.
pub(crate) const LIMITS_FILE: &str = "limits.json";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// How much history to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// How long a record is kept after its Job ended.
    pub max_age: Duration,
    /// Replaces `max_age`, if it is longer, for Jobs that failed or have a failed attempt.
    pub max_failure_age: Duration,
    /// The size of the whole archive, in bytes. Output that was not delivered may exceed the
    /// default while the disk has room.
    pub max_bytes: u64,
    /// Whether `max_bytes` was given, even if it equals the default.
    pub has_chosen_size: bool,
    /// Whether new records are removed with their Job. This is not stored with the other limits.
    pub ends_with_job: bool,
}

impl Default for Retention {
    fn default() -> Self {
        Retention {
            max_age: 30 * DAY,
            max_failure_age: 90 * DAY,
            max_bytes: 10 << 30,
            has_chosen_size: false,
            ends_with_job: false,
        }
    }
}

impl Retention {
    /// Reads the limits of the archive in `directory`, or returns the defaults if it has none.
    pub fn load(directory: &Path) -> io::Result<Self> {
        let path = directory.join(LIMITS_FILE);
        let Some(text) = private::read(&path)? else { return Ok(Retention::default()) };
        let stored: RetentionOverrides = serde_json::from_str(&text)
            .map_err(|error| io::Error::other(format!("{} is invalid: {error}", path.display())))?;
        Ok(stored.apply(Retention::default()))
    }

    /// Durably stores the limits with the archive in `directory`.
    pub fn save(self, directory: &Path) -> io::Result<()> {
        private::make_directory(directory)?;
        private::write(&directory.join(LIMITS_FILE), &self.encode()?)
    }

    fn has_default_size(&self) -> bool {
        !self.has_chosen_size && self.max_bytes == Retention::default().max_bytes
    }

    pub(crate) fn encode(self) -> io::Result<String> {
        Ok(serde_json::to_string(&RetentionOverrides {
            max_age_seconds: Some(self.max_age.as_secs()),
            max_failure_age_seconds: Some(self.max_failure_age.as_secs()),
            max_bytes: (!self.has_default_size()).then_some(self.max_bytes),
        })?)
    }
}

/// Replacements for some of the fields of a [`Retention`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RetentionOverrides {
    pub max_age_seconds: Option<u64>,
    pub max_failure_age_seconds: Option<u64>,
    pub max_bytes: Option<u64>,
}

impl RetentionOverrides {
    /// Returns `base` with the limits that are set here.
    pub fn apply(self, base: Retention) -> Retention {
        Retention {
            max_age: self.max_age_seconds.map_or(base.max_age, Duration::from_secs),
            max_failure_age: self
                .max_failure_age_seconds
                .map_or(base.max_failure_age, Duration::from_secs),
            max_bytes: self.max_bytes.unwrap_or(base.max_bytes),
            has_chosen_size: self.max_bytes.is_some() || base.has_chosen_size,
            ..base
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_size_is_remembered_even_if_it_equals_the_default() {
        let directory = tempfile::tempdir().unwrap();
        for max_bytes in [None, Some(Retention::default().max_bytes)] {
            let flags = RetentionOverrides { max_bytes, ..RetentionOverrides::default() };
            flags.apply(Retention::default()).save(directory.path()).unwrap();
            let stored = Retention::load(directory.path()).unwrap();
            assert_eq!(stored.has_default_size(), max_bytes.is_none());
        }
    }
}
