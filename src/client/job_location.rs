//! Decides whether the Jobs that a command names are on the chosen server or in the local history.
//!
//! A name means the Job that was started last under it (docs/concepts/servers.md, "Job names").

use std::{ops::RangeInclusive, time::Duration};

use anyhow::{Context as _, bail, ensure};
use jiff::{SignedDuration, Timestamp, fmt::rfc2822::DateTimeParser};
use piecework_batch_api::history::{JobOutcome, JobRecord};
use piecework_cli::{JobAccess, JobQuery, JobReference, ServerFlags};
use piecework_client::{
    clock::{Clock, SystemClock},
    untyped::{ApiClient, Silent},
};
use piecework_explain::text::quote;
use piecework_jobs::{build::schedule::find_command_line, history::HistoryClient, requests};
use piecework_manifests::error::RunError;

use super::{
    local_jobs::{LocalHistory, LocalJob},
    personal_server, print_note,
    selection::{self, Connection, Selection, Source},
};
use crate::{
    data_dir::ephemeral::find_enclosing_server,
    personal::record::{ServerState, read_state},
};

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
    let locator = Locator { history, selected, source, access: query.access };
    if locator.are_on_idle_server(query).await {
        print_note(&format!(
            "Using the personal server of {}.",
            locator.history.data_dir.display()
        ));
        return selection::select_directory(locator.history.data_dir).await;
    }
    let is_local = match &query.jobs[..] {
        [] => locator.lists_local_history().await,
        jobs => locator.are_local(jobs).await,
    };
    if is_local.map_err(|error| RunError::rejected(format!("{error:#}")))? {
        return Ok(Selection::Directory {
            path: locator.history.data_dir,
            stopped_url: None,
            team_error: None,
        });
    }
    locator.selected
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
}

/// The Job that a name means on the chosen server.
pub(super) struct ServerJob {
    pub uid: String,
    /// The earliest and latest possible start, by this host's clock.
    pub start: RangeInclusive<Timestamp>,
}

impl Locator {
    /// Returns whether a command that names no Job falls back to the local history.
    async fn lists_local_history(&self) -> anyhow::Result<bool> {
        let Ok(selected) = &self.selected else { return Ok(false) };
        if self.is_only_place() || self.source != Source::Default {
            return Ok(false);
        }
        let there = self.describe_server();
        let here = self.describe_history();
        ensure!(
            self.access != JobAccess::Purge,
            "--purge could erase the Jobs {there} or those {here}; {}",
            self.describe_choice()
        );
        if self.access != JobAccess::Read {
            return Ok(false);
        }
        let is_reachable = match selected {
            Selection::Server(server) => {
                limit_lookup(measure_clock_offset(&server.client)).await.is_ok()
            }
            // This is the personal server's, beside a data directory on a network filesystem.
            Selection::Directory { .. } => true,
        };
        print_note(&if is_reachable {
            format!("Showing the Jobs {there}. For local runs, add {}.", self.format_flag())
        } else {
            format!("Warning: cannot reach the Jobs {there}; showing those {here}")
        });
        Ok(!is_reachable)
    }

    /// Returns whether another server was chosen only because that of the named Jobs has exited.
    async fn are_on_idle_server(&self, query: &JobQuery) -> bool {
        let is_replaced = matches!(self.selected, Ok(Selection::Server(_)))
            && self.source == Source::Default
            && self.has_idle_server();
        if !is_replaced || !personal_server::has_job(&self.history.data_dir, query) {
            return false;
        }
        for reference in &query.jobs {
            let last = self.find_last_if_local(reference).await;
            if !matches!(last, Ok(Some(LocalJob { run_id: None, .. }))) {
                return false;
            }
        }
        true
    }

    fn has_idle_server(&self) -> bool {
        read_state(&self.history.data_dir) == Some(ServerState::Idle)
    }

    async fn are_local(&self, jobs: &[JobReference]) -> anyhow::Result<bool> {
        let there = self.describe_server();
        let here = self.describe_history();
        let mut local_name = None;
        let mut server_name = None;
        for reference in jobs {
            let name = &reference.name;
            let local = self.find_last_if_local(reference).await;
            if self.access == JobAccess::Object {
                if let Ok(Some(_)) = local {
                    print_note(&format!("The last job/{name} is {here}, but this looks {there}."));
                }
                continue;
            }
            let choice = self.describe_choice();
            match local {
                Err(error) => bail!("cannot tell which job/{name} is meant: {error:#}; {choice}"),
                Ok(Some(job)) if self.access == JobAccess::Control => {
                    let state = match job.outcome {
                        JobOutcome::Active if job.run_id.is_some() => {
                            "its `piecework run` can be controlled only by naming it alone"
                        }
                        _ => "it is not running",
                    };
                    bail!(
                        "the last job/{name} is {here}, not on a server; {state}. For a Job \
                         {there}, add {}",
                        self.format_kubeconfig_flag()
                    );
                }
                Ok(Some(_)) => local_name = Some(name),
                Ok(None) => server_name = Some(name),
            }
        }
        let names: Vec<_> = jobs.iter().map(|job| format!("job/{}", job.name)).collect();
        let names = names.join(", ");
        match (local_name, server_name) {
            (Some(local), Some(other)) => {
                bail!("job/{local} is {here}, but job/{other} is not; use one command for each")
            }
            (Some(_), None) => print_note(&format!("Using {names} {here}.")),
            (None, Some(_)) if self.selected.is_ok() && !self.is_only_place() => {
                print_note(&format!("Using {names} {there}."));
            }
            (None, _) => {}
        }
        Ok(local_name.is_some())
    }

    /// Returns the last Job of a name, unless that is also what the name means on the server.
    async fn find_last_if_local(
        &self,
        reference: &JobReference,
    ) -> anyhow::Result<Option<LocalJob>> {
        let Some(local) = self.find_local_job(reference) else { return Ok(None) };
        if local.metadata.uid == reference.name {
            return Ok((!self.is_only_place()).then_some(local));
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
            Ok(None) => {}
            Ok(Some(job)) if job.uid == local.metadata.uid => return Ok(None),
            Ok(Some(job)) if *job.start.start() > local.started_at => return Ok(None),
            Ok(Some(job)) => ensure!(
                *job.start.end() < local.started_at,
                "the local one and the one {there} were started at about the same time"
            ),
            // While a personal server runs, no other one is even asked.
            Err(_) if local.run_id.is_none() && self.has_idle_server() => {}
            // Nothing was submitted from here, but another client may have used the name.
            Err(error) if self.access == JobAccess::Read => print_note(&format!(
                "Warning: there may be a later job/{} {there}: {error:#}",
                reference.name
            )),
            Err(error) => return Err(error.context(format!("there may be a later one {there}"))),
        }
        Ok(Some(local))
    }

    fn find_local_job(&self, reference: &JobReference) -> Option<LocalJob> {
        let namespace = reference.namespace.as_deref().unwrap_or("default");
        let job = self.history.find_job(namespace, &reference.name).unwrap_or_else(|error| {
            // A broken archive must not block the commands for a server.
            print_note(&format!("Warning: cannot look {}: {error:#}", self.describe_history()));
            None
        });
        // The Jobs of the directory's server compete only if the user did not choose a server.
        job.filter(|job| job.run_id.is_some() || self.source == Source::Default)
    }

    async fn find_server_job(&self, reference: &JobReference) -> anyhow::Result<Option<ServerJob>> {
        match &self.selected {
            Ok(Selection::Server(connection)) => request_job(connection, reference).await,
            Ok(Selection::Directory { path, .. }) => {
                let history = LocalHistory::open(path).context("its server is not running")?;
                let namespace = reference.namespace.as_deref().unwrap_or("default");
                Ok(history.find_job(namespace, &reference.name)?.map(|job| ServerJob {
                    uid: job.metadata.uid,
                    start: job.started_at..=job.started_at,
                }))
            }
            Err(error) => bail!("{error:#}"),
        }
    }

    /// Returns whether the selection is the local history, or the server that serves it.
    fn is_only_place(&self) -> bool {
        let path = self.selected.as_ref().ok().and_then(Selection::data_dir);
        path.is_some_and(|path| {
            path.canonicalize().ok() == self.history.data_dir.canonicalize().ok()
        })
    }

    fn describe_server(&self) -> String {
        match &self.selected {
            Ok(Selection::Server(Connection { url: Some(url), .. })) => format!("on {url}"),
            Ok(Selection::Directory { path, .. }) => format!("in {}", path.display()),
            _ => "on the server".into(),
        }
    }

    fn describe_history(&self) -> String {
        format!("in the local history ({})", self.history.data_dir.display())
    }

    fn describe_choice(&self) -> String {
        format!(
            "add {} for the local history, or {} for a server",
            self.format_flag(),
            self.format_kubeconfig_flag()
        )
    }

    /// The user of a personal server has never seen its file, so this names it.
    fn format_kubeconfig_flag(&self) -> String {
        let directory = self.selected.as_ref().ok().and_then(Selection::data_dir);
        let file = directory.map(|path| path.join("kubeconfig")).filter(|file| file.exists());
        let file = file.map_or("FILE".into(), |file| quote(&file.to_string_lossy()).to_string());
        format!("--kubeconfig {file}")
    }

    fn format_flag(&self) -> String {
        format!("--data-dir {}", self.history.data_dir.display())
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
    let record = match HistoryClient::new(&client).find(namespace, reference).await {
        Ok(record) => record,
        Err(_) if job.is_some() || HistoryClient::discover(&client).await?.is_none() => None,
        Err(failure) => return Err(failure.into()),
    };
    let mut precise = record.as_ref().and_then(JobRecord::find_precise_start);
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
        precise = None;
    }
    let Some((uid, created)) = last else { return Ok(None) };
    let offset = measure_clock_offset(&connection.client).await?;
    let earliest = precise.unwrap_or(created).checked_add(*offset.start())?;
    let latest = precise.unwrap_or(created.checked_add(SECOND)?).checked_add(*offset.end())?;
    Ok(Some(ServerJob { uid, start: earliest..=latest }))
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
