//! What a name can mean, and what decides between two meanings.

use std::{fmt, ops::RangeInclusive};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use piecework_batch_api::{history::JobRecord, items::raw_bytes, sweep::DIRECTORY_ANNOTATION};

/// The resolution of `creationTimestamp`.
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// A kind of object that has a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Job,
    Schedule,
    Pod,
}

/// The object that a name means. It may have been deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolved {
    pub kind: Kind,
    pub namespace: String,
    /// The name of a sweep means all its runs, and that of a rerun those up to it.
    pub name: String,
    /// Empty for a schedule of which only the runs are known.
    pub uid: String,
    /// Whether it is an original Job without its reruns.
    pub is_alone: bool,
    /// For a Pod that only the history has: the UID of the Job in whose record it is.
    pub recorded_in: Option<String>,
}

impl Resolved {
    /// Identifies an object that exists.
    pub fn from_object(kind: Kind, metadata: &ObjectMeta) -> Self {
        let [namespace, name, uid] = [&metadata.namespace, &metadata.name, &metadata.uid]
            .map(|field| field.clone().unwrap_or_default());
        Self { kind, namespace, name, uid, is_alone: false, recorded_in: None }
    }

    /// Identifies the Job of a record.
    pub fn from_record(record: &JobRecord) -> Self {
        let metadata = &record.metadata;
        let [namespace, name, uid] =
            [&metadata.namespace, &metadata.name, &metadata.uid].map(String::clone);
        Self { kind: Kind::Job, namespace, name, uid, is_alone: false, recorded_in: None }
    }
}

/// Writes `TYPE/NAME`.
impl fmt::Display for Resolved {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::Job => "job",
            Kind::Schedule => "cronjob",
            Kind::Pod => "pod",
        };
        write!(formatter, "{kind}/{}", self.name)
    }
}

/// Where a candidate is. For a Job, that is where its last rerun is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// The chosen server, or its history while it is not running.
    Server,
    /// The server of the user's data directory, while another one is chosen.
    OwnServer,
    /// The `piecework run` with this ID, which is in progress.
    Run(String),
    /// The local history, as the record of a `piecework run` that cannot be asked.
    History,
    /// The server with this URL, to which the user submitted it. No answer has it.
    Submitted(String),
}

/// Where a Job was started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Directory {
    /// Only commands have a directory.
    None,
    Current,
    Other(String),
}

impl Directory {
    /// Compares the directory that a Job records with that of this process.
    pub fn new(recorded: Option<&str>) -> Self {
        let here = std::env::current_dir().unwrap_or_default();
        match recorded {
            None => Self::None,
            Some(path) if raw_bytes::encode(here.as_os_str().as_encoded_bytes()) == path => {
                Self::Current
            }
            Some(path) => Self::Other(path.into()),
        }
    }
}

/// Returns whether a Job that was started in `directory` can be meant in the current one.
pub fn is_here(directory: Option<&str>) -> bool {
    !matches!(Directory::new(directory), Directory::Other(_))
}

/// An object that has the name.
#[derive(Debug, Clone)]
pub struct Candidate {
    pub target: Resolved,
    pub place: Place,
    pub directory: Directory,
    /// The earliest and latest possible start.
    pub start: RangeInclusive<Timestamp>,
    /// Whether it is a schedule from a manifest, which does not take over the name of a Job.
    pub yields_to_jobs: bool,
}

impl Candidate {
    /// Describes an object of the chosen server.
    pub fn from_object(kind: Kind, metadata: &ObjectMeta) -> Self {
        let directory = metadata.annotations.as_ref().and_then(|all| all.get(DIRECTORY_ANNOTATION));
        let created = metadata.creation_timestamp.as_ref().map(|time| time.0).unwrap_or_default();
        Self {
            target: Resolved::from_object(kind, metadata),
            place: Place::Server,
            directory: Directory::new(directory.filter(|_| kind == Kind::Job).map(String::as_str)),
            start: span_second(created),
            yields_to_jobs: false,
        }
    }

    /// Describes a record of the chosen server.
    pub fn from_record(record: &JobRecord) -> Self {
        let precise = record.find_precise_start().map(|time| time..=time);
        Self {
            target: Resolved::from_record(record),
            place: Place::Server,
            directory: Directory::new(record.directory.as_deref()),
            start: precise.unwrap_or_else(|| span_second(record.metadata.creation_timestamp)),
            yields_to_jobs: false,
        }
    }

    /// Makes a run stand for the sweep or schedule that is called `name`.
    pub(super) fn with_name(mut self, name: &str) -> Self {
        name.clone_into(&mut self.target.name);
        self
    }

    /// Returns whether a name means this candidate rather than one that was `listed_before` it, or
    /// `None` if the clocks cannot tell.
    pub(super) fn supersedes(&self, listed_before: &Self) -> Option<bool> {
        let other = listed_before;
        let kinds = [self.target.kind, other.target.kind];
        let is_same_list = self.place == other.place
            && self.target.namespace == other.target.namespace
            && !kinds.contains(&Kind::Schedule);
        match (&self.directory, &other.directory) {
            (Directory::Current, Directory::Other(_)) => Some(true),
            (Directory::Other(_), Directory::Current) => Some(false),
            // A place knows the order of its own Jobs, even if its clock was set back.
            _ if is_same_list => Some(false),
            _ if self.start.start() > other.start.end() => Some(true),
            _ if self.start.end() < other.start.start() => Some(false),
            _ if kinds == [Kind::Job; 2] => None,
            _ => Some(kinds == [Kind::Job, Kind::Schedule]),
        }
    }
}

/// Returns the times that a timestamp with whole seconds can stand for.
fn span_second(time: Timestamp) -> RangeInclusive<Timestamp> {
    time..=time.saturating_add(SECOND - SignedDuration::from_nanos(1)).unwrap_or(time)
}
