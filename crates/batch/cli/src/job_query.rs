//! The Jobs that a command line names, which the binary resolves before it runs the command.

use std::time::Duration;

use piecework_client::untyped::Failure;
use piecework_jobs::{
    names::{Access, JobName, Kind, Resolved},
    object::fields::is_job,
};
use serde_json::Value;

use crate::{options::Scope, target};

/// A Job on a command line.
#[derive(Debug, Clone)]
pub struct JobReference {
    /// `None` selects the default of the server, or any namespace of a local run.
    pub namespace: Option<String>,
    pub name: JobName,
}

/// What a [`JobReference`] means.
#[derive(Debug)]
pub struct Lookup {
    pub reference: JobReference,
    pub result: Result<Resolved, Failure>,
}

/// The Jobs that a command names, if any, and what it does with them.
#[derive(Debug, Clone)]
pub struct JobQuery {
    pub access: Access,
    pub jobs: Vec<JobReference>,
    /// Whether they are a server's objects of exactly these names, as in kubectl. Then the names
    /// only choose that server.
    pub is_exact: bool,
    /// How long to wait for the server's answer, if the command has a limit of its own.
    pub patience: Option<Duration>,
}

impl JobQuery {
    /// Returns the query for `names` in one namespace.
    pub fn new(access: Access, scope: &Scope, names: impl IntoIterator<Item = JobName>) -> Self {
        let locate = |name| JobReference { namespace: scope.namespace.clone(), name };
        let jobs = names.into_iter().map(locate).collect();
        Self { access, jobs, is_exact: false, patience: None }
    }

    /// Returns the query of a command that names no Job.
    pub(crate) fn without_jobs(access: Access) -> Self {
        Self { access, jobs: Vec::new(), is_exact: true, patience: None }
    }

    /// Collects the Jobs in `JOB`, `TYPE NAME...` or `TYPE/NAME...`. The command reports invalid
    /// ones.
    pub(crate) fn from_targets(access: Access, scope: &Scope, targets: &[String]) -> Self {
        if let [word] = targets
            && target::may_name_job(word)
        {
            return Self::new(access, scope, JobName::parse(word));
        }
        let targets = target::parse(targets).unwrap_or_default();
        let arguments = targets
            .iter()
            .flat_map(|target| target.names.iter().map(|name| format!("{}/{name}", target.kind)));
        let names = arguments.filter_map(|argument| JobName::parse_as(&argument, &[Kind::Job]));
        Self { is_exact: true, ..Self::new(access, scope, names) }
    }

    /// Adds the Jobs among the `objects` of manifests.
    pub(crate) fn add_manifests(mut self, scope: &Scope, objects: Option<&[Value]>) -> Self {
        self.jobs.extend(objects.into_iter().flatten().filter(|job| is_job(job)).filter_map(
            |job| {
                let read =
                    |field: &str| job["metadata"][field].as_str().filter(|one| !one.is_empty());
                let namespace =
                    read("namespace").map(str::to_owned).or_else(|| scope.namespace.clone());
                Some(JobReference { namespace, name: JobName::of_job(read("name")?) })
            },
        ));
        self
    }
}
