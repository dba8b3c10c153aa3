//! The spellings of a Job on a command line.

use piecework_api::{InvalidValue, names::validate_dns_subdomain};
use piecework_batch_api::sweep::NAME_INFIX;

use super::Kind;

/// `NAME`, `job/NAME`, `cronjob/NAME`, `pod/NAME`, `NAME-rerun-N`, a UID, or nothing at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobName {
    /// What it can mean.
    kinds: &'static [Kind],
    /// The part after the type.
    text: String,
}

impl JobName {
    /// An omitted name, which means the user's last Job.
    pub const LAST: Self = Self { kinds: &[Kind::Job], text: String::new() };

    /// Parses the name of a Job or schedule. Suits clap's `value_parser`.
    ///
    /// # Errors
    ///
    /// Returns a message if the argument names another type or is malformed.
    pub fn parse(argument: &str) -> Result<Self, InvalidValue> {
        Self::parse_as(argument, &[Kind::Job, Kind::Schedule]).ok_or_else(|| {
            InvalidValue::new(
                "expected NAME, job/NAME or cronjob/NAME; `piecework history` lists Jobs and their \
                 owners",
            )
        })
    }

    /// Returns `None` unless the argument can name one of `kinds`.
    pub fn parse_as(argument: &str, kinds: &'static [Kind]) -> Option<Self> {
        let (kinds, text) = match argument.split_once('/') {
            Some((written, text)) => {
                let kind = parse_kind(written)?;
                (std::slice::from_ref(kinds.iter().find(|allowed| **allowed == kind)?), text)
            }
            None => (kinds, argument),
        };
        let is_valid = !matches!(text, "" | "." | "..") && !text.contains('/');
        is_valid.then(|| Self { kinds, text: text.into() })
    }

    /// Returns `job/NAME`.
    pub fn of_job(name: &str) -> Self {
        Self { kinds: &[Kind::Job], text: name.into() }
    }

    /// Returns the name or UID as it was written, without a type.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the name or UID to look for. The name of an original Job means the whole sweep, so
    /// the original alone is written `NAME-rerun-0`.
    pub fn stem(&self) -> &str {
        let original = self.text.strip_suffix('0').and_then(|rest| rest.strip_suffix(NAME_INFIX));
        original
            .filter(|name| !name.is_empty() && self.kinds.contains(&Kind::Job))
            .unwrap_or(&self.text)
    }

    /// Returns whether the spelling allows this kind of object.
    pub fn may_be(&self, kind: Kind) -> bool {
        self.kinds.contains(&kind) && (kind == Kind::Job || self.stem() == self.text)
    }

    /// Returns whether the name was omitted.
    pub fn is_last(&self) -> bool {
        self.text.is_empty()
    }

    /// Returns whether the text has the form of a UID.
    pub fn is_uid(&self) -> bool {
        self.text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
    }
}

fn parse_kind(written: &str) -> Option<Kind> {
    let written = written.to_ascii_lowercase();
    match written.strip_suffix(".v1.batch").or(written.strip_suffix(".batch")).unwrap_or(&written) {
        "job" | "jobs" => Some(Kind::Job),
        "cronjob" | "cronjobs" | "cj" => Some(Kind::Schedule),
        "pod" | "pods" | "po" => Some(Kind::Pod),
        _ => None,
    }
}

/// Returns the name in `NAME` or `job/NAME`.
///
/// # Errors
///
/// Returns a message if the argument names another type or is malformed.
pub fn parse_job(argument: &str) -> Result<String, InvalidValue> {
    JobName::parse_as(argument, &[Kind::Job]).map(|name| name.text).ok_or_else(|| {
        InvalidValue::new(format!(
            "{argument:?} is not a Job: expected NAME, job/NAME or a Job's UID"
        ))
    })
}

/// Returns the name in `NAME` or `cronjob/NAME`.
///
/// # Errors
///
/// Returns a message if the argument names another type or is malformed.
pub fn parse_cron_job(argument: &str) -> Result<String, InvalidValue> {
    let name = JobName::parse_as(argument, &[Kind::Schedule]).map(|name| name.text);
    name.filter(|name| validate_dns_subdomain(name).is_empty())
        .ok_or_else(|| InvalidValue::new("expected NAME or cronjob/NAME"))
}
