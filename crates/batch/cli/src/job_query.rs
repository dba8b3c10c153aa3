//! The Jobs that a command line names, from which the binary chooses where the command runs.

use piecework_jobs::{history::parse_job, object::fields::is_job};
use serde_json::Value;

use crate::{options::Scope, target};

/// What a command does with the Jobs that it names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobAccess {
    /// Reads their records.
    Read,
    /// Exits with their outcome.
    Outcome,
    /// Erases their records.
    Purge,
    /// Changes or deletes them, which only their own server can do.
    Control,
    /// Has the chosen server watch them, as for `--after`.
    Watch,
    /// Addresses the server's objects, as kubectl does.
    Object,
}

/// A Job on a command line.
#[derive(Debug, Clone)]
pub struct JobReference {
    /// `None` selects the default of the server or the local history, which can differ.
    pub namespace: Option<String>,
    /// A name or UID.
    pub name: String,
}

/// The Jobs that a command names, if any, and what it does with them.
#[derive(Debug, Clone)]
pub struct JobQuery {
    pub access: JobAccess,
    pub jobs: Vec<JobReference>,
}

impl JobQuery {
    /// Collects the `arguments` of the form `NAME` or `job/NAME`.
    pub fn new(
        access: JobAccess,
        scope: &Scope,
        arguments: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Self {
        let names = arguments.into_iter().filter_map(|argument| parse_job(argument.as_ref()).ok());
        let jobs = names.map(|name| JobReference { namespace: scope.namespace.clone(), name });
        Self { access, jobs: jobs.collect() }
    }

    /// Collects the Jobs in `JOB`, `TYPE NAME...` or `TYPE/NAME...`. The command reports invalid
    /// ones.
    pub(crate) fn from_targets(access: JobAccess, scope: &Scope, targets: &[String]) -> Self {
        if matches!(targets, [word] if target::may_name_job(word)) {
            return Self::new(access, scope, targets);
        }
        let targets = target::parse(targets).unwrap_or_default();
        let arguments = targets
            .iter()
            .flat_map(|target| target.names.iter().map(|name| format!("{}/{name}", target.kind)));
        Self::new(access, scope, arguments)
    }

    /// Adds the Jobs among the `objects` of manifests.
    pub(crate) fn add_manifests(mut self, scope: &Scope, objects: Option<&[Value]>) -> Self {
        self.jobs.extend(objects.into_iter().flatten().filter(|job| is_job(job)).filter_map(
            |job| {
                let read = |field: &str| job["metadata"][field].as_str().map(str::to_owned);
                let namespace = read("namespace").or_else(|| scope.namespace.clone());
                Some(JobReference { namespace, name: read("name")? })
            },
        ));
        self
    }
}

impl JobReference {
    /// Names the Job in a message. A UID stands for the user's last Job, which was named before.
    pub fn format_title(&self) -> String {
        match self.name.len() == 36 && self.name.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
        {
            true => "the Job".to_owned(),
            false => format!("job/{}", self.name),
        }
    }
}
