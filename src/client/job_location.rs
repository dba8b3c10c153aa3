//! Decides whether the Jobs that a command names are on the chosen server or in the local history.
//!
//! A name means the Job that was started last under it (docs/guide/queue.md, "Job names").

use std::{ops::RangeInclusive, time::Duration};

use anyhow::{Context as _, bail, ensure};
use jiff::{SignedDuration, Timestamp, fmt::rfc2822::DateTimeParser};
use piecework_batch_api::{
    history::{JobOutcome, JobRecord},
    sweep::DIRECTORY_ANNOTATION,
};
use piecework_cli::{JobAccess, JobQuery, JobReference, ServerFlags};
use piecework_client::{
    clock::{Clock, SystemClock},
    untyped::{ApiClient, Silent},
};
use piecework_explain::text::quote;
use piecework_jobs::{
    command::schedule::find_command_line, history::HistoryClient, object::requests,
};
use piecework_manifests::error::RunError;

use super::{
    local_jobs::{LocalHistory, LocalJob, is_nearer},
    print_note, print_warning,
    selection::{self, Connection, Selection, Source},
};
use crate::data_dir::ephemeral::find_enclosing_server;

/// A server that does not answer a lookup within this time counts as unreachable.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The resolution of `creationTimestamp` and of the `Date` header.
const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// Returns the server or history for `query`, and names it on stderr if there is another.
///
/// # Errors
///
/// Fails with a [`RunError`] if it is unknown which Job a name means, or if the command cannot act
/// on that Job. Otherwise fails like [`selection::select`].
pub async fn locate(flags: &ServerFlags, query: &JobQuery) -> anyhow::Result<Selection> {
    let selected = selection::select(flags).await;
    let source = Source::detect(flags);
    let history = selection::find_data_dir(flags).and_then(|path| LocalHistory::open(&path));
    let Some(history) = history.filter(|_| !is_isolated(flags)) else { return selected };
    let namespace = query.jobs.first().and_then(|job| job.namespace.clone());
    let locator = Locator { history, selected, source, access: query.access, namespace };
    let local = match &query.jobs[..] {
        [] => locator.point_to_local_history().map(|()| Vec::new()),
        jobs => locator.find_local(jobs).await,
    };
    let local = local.map_err(|error| RunError::rejected(format!("{error:#}")))?;
    let path = locator.history.data_dir;
    match local.iter().any(|job| job.run_id.is_none()) {
        _ if local.is_empty() => locator.selected,
        // The directory's server may still be working on it.
        true => selection::select_directory(path, false).await,
        false => Ok(Selection::Directory { path, is_default: false }),
    }
}

/// Returns whether a command sees only the chosen server, and no local runs.
pub(super) fn is_isolated(flags: &ServerFlags) -> bool {
    let source = Source::detect(flags);
    // `piecework with` promises an empty server.
    source == Source::KubeconfigFlag
        || (source == Source::Variable && find_enclosing_server().is_some())
}

struct Locator {
    history: LocalHistory,
    selected: anyhow::Result<Selection>,
    source: Source,
    access: JobAccess,
    /// The namespace of the named Jobs, unless it is the default.
    namespace: Option<String>,
}

/// The Job that a name means on the chosen server.
pub(super) struct ServerJob {
    pub uid: String,
    /// Where it was started, if it is a command.
    directory: Option<String>,
    /// The earliest and latest possible start, by this host's clock.
    start: RangeInclusive<Timestamp>,
}

impl ServerJob {
    /// Returns whether a name means this Job rather than `local`, or `None` if the clocks cannot
    /// tell.
    pub(super) fn supersedes(&self, local: &LocalJob) -> Option<bool> {
        let (here, there) = (local.directory.as_deref(), self.directory.as_deref());
        if is_nearer(here, there) || is_nearer(there, here) {
            return Some(is_nearer(there, here));
        }
        (!self.start.contains(&local.started_at)).then(|| *self.start.start() > local.started_at)
    }
}

impl Locator {
    /// Tells the user of a command that names no Job that the local history has others.
    fn point_to_local_history(&self) -> anyhow::Result<()> {
        if self.is_history_selected() || self.source == Source::DataDirFlag {
            return Ok(());
        }
        let there = self.describe_server();
        ensure!(
            self.access != JobAccess::Purge || self.source != Source::Default,
            "--purge could erase the Jobs {there} or those {}; {}",
            self.describe_history(),
            self.describe_choice()
        );
        if self.access == JobAccess::Read {
            print_note(&format!("Looking {there}. For local runs, add {}.", self.format_flag()));
        }
        Ok(())
    }

    /// Returns the named Jobs if they are in the local history, and none if they are on the server.
    async fn find_local(&self, references: &[JobReference]) -> anyhow::Result<Vec<LocalJob>> {
        let there = self.describe_server();
        let here = self.describe_history();
        let mut local = Vec::new();
        let mut server_name = None;
        for reference in references {
            let name = &reference.name;
            match (self.find_last_if_local(reference).await, self.access) {
                (Ok(Some(_)), JobAccess::Object) => {
                    print_note(&format!("The last job/{name} is {here}, but this looks {there}."));
                }
                (_, JobAccess::Object) => {}
                (Err(error), _) => {
                    bail!(
                        "cannot tell which job/{name} is meant: {error:#}; {}",
                        self.describe_choice()
                    )
                }
                (Ok(Some(job)), JobAccess::Control | JobAccess::Watch) => {
                    bail!("the last job/{name} is {here}; {}", self.describe_refusal(&job))
                }
                (Ok(Some(job)), _) => local.push(job),
                (Ok(None), _) => server_name = Some(name),
            }
        }
        let names = Vec::from_iter(references.iter().map(|job| job.format_title()));
        let names = names.join(", ");
        match (local.first(), server_name) {
            (Some(LocalJob { metadata, .. }), Some(other)) => {
                let name = &metadata.name;
                bail!("job/{name} is {here}, but job/{other} is not; use one command for each")
            }
            (Some(_), None) => print_note(&format!("Using {names} {here}.")),
            (None, Some(_)) if self.selected.is_ok() && !self.is_history_selected() => {
                print_note(&format!("Using {names} {there}."));
            }
            (None, _) => {}
        }
        Ok(local)
    }

    /// Says why the chosen server cannot act on a local Job, and how to reach either Job.
    fn describe_refusal(&self, job: &LocalJob) -> String {
        let state = match (&job.run_id, job.outcome) {
            (None, _) => format!("to use that directory's server, add {}", self.format_flag()),
            (Some(_), JobOutcome::Active) => {
                "its `piecework run` can be controlled only by naming it alone".into()
            }
            (Some(_), _) => "its `piecework run` has ended".into(),
        };
        match self.format_server_flag() {
            Some(flag) => format!("{state}. For a Job {}, add {flag}", self.describe_server()),
            None => state,
        }
    }

    /// Returns the last Job of a name, unless that is also what the name means on the server.
    async fn find_last_if_local(
        &self,
        reference: &JobReference,
    ) -> anyhow::Result<Option<LocalJob>> {
        let Some(local) = self.find_local_job(reference) else { return Ok(None) };
        if local.metadata.uid == reference.name {
            return Ok((!self.is_history_selected()).then_some(local));
        }
        let submission = match self.source {
            Source::DataDirFlag => None,
            _ => self.history.find_later_submission(&local)?,
        };
        let found = limit_lookup(self.find_server_job(reference)).await;
        let there = self.describe_server();
        if let Some(submission) = submission {
            let url = submission.server_url;
            let found = found.with_context(|| format!("it was last submitted to {url}"))?;
            ensure!(
                found.is_some_and(
                    |job| job.uid == submission.uid || *job.start.start() > submission.time
                ),
                "it was last submitted to {url}, but that Job is not {there}"
            );
            return Ok(None);
        }
        match found {
            // The Job belongs to the selected directory's own server, which resolves the name
            // itself.
            _ if local.run_id.is_none() && self.is_history_selected() => return Ok(None),
            Ok(None) => {}
            // The server has found the same Job. It can read the record of a local run, but cannot
            // control that run.
            Ok(Some(job)) if job.uid == local.metadata.uid => {
                if local.run_id.is_none() || self.access != JobAccess::Control {
                    return Ok(None);
                }
            }
            Ok(Some(job)) => match job.supersedes(&local) {
                Some(true) => return Ok(None),
                Some(false) => {}
                None => {
                    bail!("the local one and the one {there} were started at about the same time")
                }
            },
            // Nothing was submitted from here, but another client may have used the name.
            Err(error) if self.access == JobAccess::Read => print_warning(&format!(
                "there may be a later job/{} {there}: {error:#}",
                reference.name
            )),
            Err(error) => return Err(error.context(format!("there may be a later one {there}"))),
        }
        Ok(Some(local))
    }

    fn find_local_job(&self, reference: &JobReference) -> Option<LocalJob> {
        let find = |namespace| {
            self.history.find_job(namespace, &reference.name).unwrap_or_else(|error| {
                // A broken archive must not block the commands for a server.
                print_warning(&format!("cannot look {}: {error:#}", self.describe_history()));
                None
            })
        };
        match (&reference.namespace, &self.selected) {
            (Some(namespace), _) => find(namespace),
            // The manifest of a local run may have named the namespace of the kubeconfig.
            (None, Ok(Selection::Server(server))) if self.access == JobAccess::Control => {
                let found =
                    ["default", server.client.default_namespace()].into_iter().flat_map(find);
                found.max_by_key(|job| job.started_at)
            }
            (None, _) => find("default"),
        }
    }

    async fn find_server_job(&self, reference: &JobReference) -> anyhow::Result<Option<ServerJob>> {
        match &self.selected {
            Ok(Selection::Server(connection)) => request_job(connection, reference).await,
            Ok(Selection::Directory { path, .. }) => {
                let history = LocalHistory::open(path).context("its server is not running")?;
                let namespace = reference.namespace.as_deref().unwrap_or("default");
                Ok(history.find_job(namespace, &reference.name)?.map(|job| ServerJob {
                    uid: job.metadata.uid,
                    directory: job.directory,
                    start: job.started_at..=job.started_at,
                }))
            }
            Err(error) => bail!("{error:#}"),
        }
    }

    /// Returns whether the selection is the local history, or the server that serves it.
    fn is_history_selected(&self) -> bool {
        let path = self.selected.as_ref().ok().and_then(Selection::data_dir);
        path.is_some_and(|path| {
            path.canonicalize().ok() == self.history.data_dir.canonicalize().ok()
        })
    }

    fn describe_server(&self) -> String {
        match &self.selected {
            Ok(Selection::Server(connection)) if let Some(server) = &connection.server => server
                .describe(
                    self.namespace.as_deref().unwrap_or(connection.client.default_namespace()),
                ),
            Ok(Selection::Directory { path, .. }) => format!("in {}", path.display()),
            _ => "on the server".into(),
        }
    }

    fn describe_history(&self) -> String {
        format!("in the local history ({})", self.history.data_dir.display())
    }

    fn describe_choice(&self) -> String {
        let server = self.format_server_flag().map(|flag| format!(", or {flag} for the server"));
        format!("add {} for the local history{}", self.format_flag(), server.unwrap_or_default())
    }

    /// Returns the option that makes a command see only the chosen server.
    fn format_server_flag(&self) -> Option<String> {
        let selected = self.selected.as_ref().ok()?;
        match (selected, selected.data_dir()) {
            (Selection::Server(connection), None) => connection.option.clone(),
            (_, directory) => {
                let file = Some(directory?.join("kubeconfig")).filter(|file| file.exists())?;
                Some(format!("--kubeconfig {}", quote(&file.to_string_lossy())))
            }
        }
    }

    fn format_flag(&self) -> String {
        format!("--data-dir {}", quote(&self.history.data_dir.to_string_lossy()))
    }
}

pub(super) async fn limit_lookup<T>(
    lookup: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.context("the server did not answer")?
}

pub(super) async fn request_job(
    connection: &Connection,
    JobReference { namespace, name }: &JobReference,
) -> anyhow::Result<Option<ServerJob>> {
    // The command prints the server's warnings itself.
    let client = ApiClient::new(connection.client.clone(), Silent);
    let namespace = namespace.as_deref().unwrap_or(client.default_namespace());
    // A Job is recorded before it is removed, so this order cannot miss it.
    let job = match requests::get_job(&client, namespace, name).await {
        Err(failure) if failure.is_not_found() => None,
        job => Some(job?.metadata),
    };
    let reference = job.as_ref().and_then(|job| job.uid.as_ref()).unwrap_or(name);
    let record = match HistoryClient::find_anywhere(&client, namespace, reference).await {
        Ok(record) => record,
        Err(_) if job.is_some() => None,
        Err(failure) => return Err(failure.into()),
    };
    let mut precise = record.as_ref().and_then(JobRecord::find_precise_start);
    let mut directory = match &job {
        Some(job) => {
            job.annotations.as_ref().and_then(|all| all.get(DIRECTORY_ANNOTATION)).cloned()
        }
        None => record.as_ref().and_then(|record| record.directory.clone()),
    };
    let job = job.and_then(|job| Some((job.uid?, job.creation_timestamp?.0)));
    let recorded = record.map(|record| (record.metadata.uid, record.metadata.creation_timestamp));
    let mut last = job.or(recorded);
    // A schedule takes over the name of an earlier Job.
    if let Ok(schedule) = requests::get_cron_job(&client, namespace, name).await
        && find_command_line(&schedule).is_some()
        && let Some((uid, created)) =
            schedule.metadata.uid.zip(schedule.metadata.creation_timestamp)
        && last.as_ref().is_none_or(|(_, job_created)| *job_created < created.0)
    {
        last = Some((uid, created.0));
        (precise, directory) = (None, None);
    }
    let Some((uid, created)) = last else { return Ok(None) };
    let offset = measure_clock_offset(&connection.client).await?;
    let earliest = precise.unwrap_or(created).checked_add(*offset.start())?;
    let latest = precise.unwrap_or(created.checked_add(SECOND)?).checked_add(*offset.end())?;
    Ok(Some(ServerJob { uid, directory, start: earliest..=latest }))
}

/// Returns the bounds of how far this host's clock is ahead of the server's.
async fn measure_clock_offset(
    client: &kube::Client,
) -> anyhow::Result<RangeInclusive<SignedDuration>> {
    let sent = SystemClock.now();
    let response =
        client.send(http::Request::get("/livez").body(kube::client::Body::empty())?).await?;
    let date = response.headers().get(http::header::DATE);
    let date = date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
    Ok(estimate_clock_offset(sent..=SystemClock.now(), date.unwrap_or(sent)))
}

/// Assumes that the clocks agree unless the `Date` of a response shows otherwise.
fn estimate_clock_offset(
    request: RangeInclusive<Timestamp>,
    date: Timestamp,
) -> RangeInclusive<SignedDuration> {
    // Servers round the date down, and cache it for up to a second.
    let bounds =
        request.start().duration_since(date) - SECOND * 2..=request.end().duration_since(date);
    let zero = SignedDuration::ZERO;
    if bounds.contains(&zero) { zero..=zero } else { bounds }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrects_only_clocks_that_visibly_differ() {
        let at = |second| Timestamp::from_second(second).unwrap();
        for (date, min, max) in [(100, 0, 0), (99, 0, 0), (40, 58, 61), (160, -62, -59)] {
            let offset = estimate_clock_offset(at(100)..=at(101), at(date));
            assert_eq!(offset, SECOND * min..=SECOND * max, "{date}");
        }
    }
}
