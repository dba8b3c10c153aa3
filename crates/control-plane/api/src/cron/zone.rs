//! Time zone name validation and lookup (spec/jobs.md 7.1).
//!
//! Lookups use the bundled IANA database, so a name means the same on every host.

use std::sync::LazyLock;

use jiff::tz::{TimeZone, TimeZoneDatabase};

/// Maximum length of a slash-separated name component.
const MAX_COMPONENT_LENGTH: usize = 14;

/// An unknown time zone name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown time zone {0}")]
pub struct ZoneError(pub String);

/// Validates a time zone name and returns upstream's error messages.
pub fn validate_zone(name: &str) -> Vec<String> {
    if name.is_empty() {
        return vec!["timeZone must be nil or non-empty string".into()];
    }
    let is_valid_part = |part: &str| {
        (1..=MAX_COMPONENT_LENGTH).contains(&part.len())
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._+-".contains(&byte))
            && part != "."
            && part != ".."
            && !part.starts_with('-')
    };
    if !name.split('/').all(is_valid_part) {
        return vec![ZoneError(name.to_owned()).to_string()];
    }
    let mut errors = vec![];
    if name.eq_ignore_ascii_case("local") {
        errors.push(
            "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones"
                .into(),
        );
    }
    // Go resolves exactly "Local" to the host's zone, so upstream does not report it as unknown.
    if name != "Local" {
        errors.extend(find_zone(name).err().map(|error| error.to_string()));
    }
    errors
}

/// Looks up a time zone by its case-sensitive name.
///
/// # Errors
///
/// Fails if the name is not in the bundled database.
pub fn find_zone(name: &str) -> Result<TimeZone, ZoneError> {
    static DATABASE: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);
    let unknown = || ZoneError(name.to_owned());
    let zone = DATABASE.get(name).map_err(|_| unknown())?;
    // The lookup ignores case, but the zone files that other implementations read do not.
    if zone.iana_name() == Some(name) { Ok(zone) } else { Err(unknown()) }
}
