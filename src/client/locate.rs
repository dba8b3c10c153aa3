//! Asks each place once about the names on a command line, and sends the command to the place that
//! has their Jobs. [`names::choose`] decides what each name means.

use std::{collections::BTreeSet, time::Duration};

use anyhow::Context as _;
use piecework_cli::{JobQuery, JobReference, Lookup, ServerFlags, terminal::Terminal};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_explain::text::quote;
use piecework_jobs::names::{self, Access, Answer, Candidate, Choice, Kind, Place, Places};
use piecework_manifests::error::RunError;

use super::{
    clock_offset,
    live_runs::list_runs,
    local_jobs::LocalHistory,
    local_names::{DEFAULT_NAMESPACE, LocalPlaces},
    print_note, print_warning,
    selection::{self, Selection, Source},
};
use crate::data_dir::live_run::LiveRun;

/// A server that does not answer within this time counts as unreachable, if there is a local Job to
/// fall back on.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a command runs.
pub enum Destination {
    Run(LiveRun),
    /// The chosen server, or the local history.
    Selected(Selection),
}

/// Finds the Jobs of `query`, and names their place on stderr if there is another. Only a command
/// that changes each Job by itself can have several destinations.
///
/// # Errors
///
/// Fails with a [`RunError`] if it is unknown which Job a name means, or if the command cannot act
/// on that Job. Otherwise fails like [`selection::select`].
pub async fn locate(
    flags: &ServerFlags,
    query: &JobQuery,
) -> anyhow::Result<Vec<(Destination, Vec<Lookup>)>> {
    let sees_runs = !query.jobs.is_empty() && query.access != Access::Purge;
    let runs = if sees_runs { list_runs(flags) } else { Vec::new() };
    Box::pin(Locator::new(flags, runs).await.locate(query)).await
}

/// Like [`locate`], for a command that creates a Job, which no other command's run can take.
///
/// # Errors
///
/// See [`locate`].
pub async fn locate_server(
    flags: &ServerFlags,
    query: &JobQuery,
) -> anyhow::Result<(Selection, Vec<Lookup>)> {
    match Box::pin(Locator::new(flags, Vec::new()).await.locate(query)).await?.pop() {
        Some((Destination::Selected(selection), jobs)) => Ok((selection, jobs)),
        _ => unreachable!("without runs, there is exactly one selection"),
    }
}

/// Asks a server that was not running when the names were looked up. Only it knows the schedules,
/// and why a record is missing.
pub async fn confirm(client: &ApiClient, access: Access, jobs: &mut [Lookup]) {
    for Lookup { reference, result } in jobs.iter_mut().filter(|job| !job.reference.name.is_last())
    {
        let (client, namespace) = match result {
            Ok(found) if found.kind == Kind::Pod => continue,
            Ok(found) => (client.silence(), &*found.namespace),
            Err(_) => (client.clone(), reference.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE)),
        };
        *result = names::resolve(&client, namespace, &reference.name, access).await;
    }
}

/// The way to a Job.
#[derive(Clone, PartialEq, Eq)]
enum Route {
    Chosen,
    Local,
    Run(String),
}

struct Locator {
    local: LocalPlaces,
    selected: anyhow::Result<Selection>,
    source: Source,
    /// Set once the server has timed out, so that all names share one deadline.
    is_silent: bool,
}

impl Locator {
    async fn new(flags: &ServerFlags, runs: Vec<LiveRun>) -> Self {
        let selected = selection::select(flags).await;
        let data_dir = selection::find_visible_data_dir(flags);
        let is_chosen =
            (selected.as_ref().ok().and_then(Selection::data_dir).zip(data_dir.as_ref()))
                .is_some_and(|(chosen, own)| chosen.canonicalize().ok() == own.canonicalize().ok());
        let history = data_dir.as_deref().and_then(LocalHistory::open);
        let server = if is_chosen { Place::Server } else { Place::OwnServer };
        let local = LocalPlaces { history, runs, server };
        Self { local, selected, source: Source::detect(flags), is_silent: false }
    }

    async fn locate(mut self, query: &JobQuery) -> anyhow::Result<Vec<(Destination, Vec<Lookup>)>> {
        if query.jobs.is_empty() {
            self.point_to_local_history(query.access)?;
        }
        let mut found = Vec::new();
        for reference in &query.jobs {
            let local = self.local.ask(reference).await;
            if local.is_empty() && (query.is_exact || self.selected.is_err()) {
                found.push((Some(Place::Server), None));
                continue;
            }
            let answer = self.ask_everywhere(reference, local, query.patience).await?;
            let places = self.describe(reference.namespace.as_deref());
            let (place, result) =
                match names::choose(&reference.name, query.access, answer, &places) {
                    Ok(Choice { chosen, notes }) => {
                        if reference.name.is_last() {
                            print_note(&format!("Your last Job is {}.", chosen.target));
                        }
                        self.announce(query.access, &chosen, &places);
                        notes.iter().for_each(|note| print_note(note));
                        (Some(chosen.place), Ok(chosen.target))
                    }
                    Err(failure)
                        if matches!(failure, Failure::Usage(_)) || reference.name.is_last() =>
                    {
                        return Err(RunError::from(failure).into());
                    }
                    // The command decides what a missing Job means.
                    Err(failure) => ((query.is_exact).then_some(Place::Server), Err(failure)),
                };
            found.push((place, Some(Lookup { reference: reference.clone(), result })));
        }
        self.divide(query, found).await
    }

    /// Adds the candidates of the chosen server, and the notes of submissions, to the `local` ones.
    async fn ask_everywhere(
        &mut self,
        reference: &JobReference,
        local: Vec<Candidate>,
        patience: Option<Duration>,
    ) -> anyhow::Result<Answer> {
        let limit =
            if local.is_empty() { patience.unwrap_or(Duration::MAX) } else { LOOKUP_TIMEOUT };
        let limit = if self.is_silent { Duration::ZERO } else { limit };
        let asking = tokio::time::timeout(limit, self.ask_chosen(reference, &local)).await;
        self.is_silent = asking.is_err();
        let mut answer = match asking.context("timed out waiting for the server").flatten() {
            Ok(answer) => answer,
            Err(error) if local.is_empty() => return Err(error),
            Err(error) => {
                Answer { failure: Some(Failure::usage(format!("{error:#}"))), ..Answer::default() }
            }
        };
        let mut submissions = Vec::new();
        if let Some(history) = &self.local.history
            && self.source != Source::DataDirFlag
            && !(reference.name.is_last() || reference.name.is_uid())
        {
            for job in local.iter().filter(|one| one.target.kind == Kind::Job) {
                submissions.extend(history.find_submission(&job.target)?);
            }
        }
        let all = &mut answer.candidates;
        for one in local.into_iter().chain(submissions) {
            match all.iter_mut().find(|known| known.target.uid == one.target.uid) {
                // A note has the time by this host's clock, and the local history knows the place.
                Some(known) if matches!(one.place, Place::Submitted(_)) => known.start = one.start,
                Some(known) => *known = one,
                None => all.push(one),
            }
        }
        Ok(answer)
    }

    async fn ask_chosen(
        &self,
        reference: &JobReference,
        local: &[Candidate],
    ) -> anyhow::Result<Answer> {
        let client = match &self.selected {
            Ok(Selection::Server(connection)) => {
                ApiClient::new(connection.client.clone(), Terminal::standard())
            }
            Ok(Selection::Directory { .. }) if self.serves_history() => {
                return Ok(Answer::default());
            }
            Ok(Selection::Directory { path, is_default }) => {
                let history = LocalHistory::open(path);
                anyhow::ensure!(
                    history.is_some() || *is_default || local.is_empty(),
                    "its server is not running"
                );
                let places = LocalPlaces { history, runs: Vec::new(), server: Place::Server };
                let all = places.ask(reference).await.into_iter();
                let candidates = all.map(|one| Candidate { place: Place::Server, ..one }).collect();
                return Ok(Answer { candidates, failure: None });
            }
            Err(error) => anyhow::bail!("{error:#}"),
        };
        let JobReference { namespace, name } = reference;
        let mut answer = names::ask_server(&client, namespace.as_deref(), name).await;
        // The manifest of a local run may have been applied to the server since.
        let mut others = BTreeSet::from_iter(local.iter().map(|one| &*one.target.namespace));
        others.retain(|other| ![DEFAULT_NAMESPACE, client.default_namespace()].contains(other));
        for other in others.into_iter().filter(|_| namespace.is_none() && !name.is_last()) {
            answer
                .candidates
                .extend(names::ask_server(&client, Some(other), name).await.candidates);
        }
        if !(local.is_empty() || answer.candidates.is_empty() || self.serves_history()) {
            let offset = clock_offset::measure(&client.kube_client()).await?;
            for Candidate { start, .. } in &mut answer.candidates {
                *start = start.start().checked_add(*offset.start())?
                    ..=start.end().checked_add(*offset.end())?;
            }
        }
        Ok(answer)
    }

    /// Groups the Jobs by destination. One without a place goes with the first.
    async fn divide(
        mut self,
        query: &JobQuery,
        found: Vec<(Option<Place>, Option<Lookup>)>,
    ) -> anyhow::Result<Vec<(Destination, Vec<Lookup>)>> {
        let places = Vec::from_iter(found.iter().filter_map(|(place, _)| place.clone()));
        let may_divide = query.access == Access::Control && !query.is_exact;
        let is_scattered = !may_divide && places.iter().any(|place| *place != places[0]);
        let mut groups: Vec<(Route, Vec<Lookup>)> = Vec::new();
        for (place, job) in found {
            let place = place.as_ref().or(places.first()).unwrap_or(&Place::Server);
            let route = self.find_route(place, query.access, is_scattered)?;
            match groups.iter_mut().find(|(known, _)| *known == route) {
                Some((_, jobs)) => jobs.extend(job),
                None => groups.push((route, Vec::from_iter(job))),
            }
        }
        if groups.len() > 1 && !may_divide {
            let message = "these Jobs are in different places; use one command for each";
            return Err(RunError::rejected(message).into());
        }
        let mut destinations = Vec::new();
        let mut chosen = groups.is_empty().then(Vec::new);
        for (route, jobs) in groups {
            match (route, &self.local.history) {
                (Route::Run(id), _) => {
                    let run = self.local.runs.extract_if(.., |run| run.info.id == id).next();
                    destinations.extend(run.map(|run| (Destination::Run(run), jobs)));
                }
                (Route::Local, Some(LocalHistory { data_dir })) => {
                    let path = data_dir.clone();
                    let selection = match places.contains(&Place::OwnServer) {
                        // The directory's server may still be working on the Job.
                        true => selection::select_directory(path, false).await?,
                        false => Selection::Directory { path, is_default: false },
                    };
                    destinations.push((Destination::Selected(selection), jobs));
                }
                _ => chosen = Some(jobs),
            }
        }
        if let Some(jobs) = chosen {
            destinations.push((Destination::Selected(self.selected?), jobs));
        }
        Ok(destinations)
    }

    /// A command that only reads uses the history if its run is stopped, or if it `is_scattered`
    /// over several places.
    fn find_route(
        &self,
        place: &Place,
        access: Access,
        is_scattered: bool,
    ) -> Result<Route, RunError> {
        let history = if self.serves_history() { Route::Chosen } else { Route::Local };
        let Some(run) = self.find_run(place) else {
            return Ok(if *place == Place::Server { Route::Chosen } else { history });
        };
        let has_records = matches!(access, Access::Read | Access::Outcome)
            && LocalHistory::open(&run.directory).is_none();
        match (run.is_stopped(), has_records) {
            (true, false) => return Err(RunError::rejected(run.describe_stop())),
            (true, true) => print_warning(&run.describe_stop()),
            (false, true) if is_scattered => {}
            (false, _) => return Ok(Route::Run(run.info.id.clone())),
        }
        Ok(history)
    }

    fn find_run(&self, place: &Place) -> Option<&LiveRun> {
        self.local.runs.iter().find(|run| matches!(place, Place::Run(id) if *id == run.info.id))
    }

    /// Says where a Job is, unless there is only one place.
    fn announce(&self, access: Access, chosen: &Candidate, places: &Places) {
        let place = match self.find_run(&chosen.place) {
            Some(run) => &format!("of {}", run.describe()),
            None if access == Access::Object || self.local.history.is_none() => return,
            None if places.serves_history && chosen.target.recorded_in.is_none() => return,
            None if chosen.place == Place::Server => &places.server,
            None => &places.history,
        };
        print_note(&format!("Using {} {place}.", chosen.target));
    }

    /// Tells the user of a command that names no Job that the local history has others.
    fn point_to_local_history(&self, access: Access) -> Result<(), RunError> {
        if self.local.history.is_none() || self.serves_history() {
            return Ok(());
        }
        let places = self.describe(None);
        let Places { server, history, history_option, .. } = &places;
        if access == Access::Purge && self.source == Source::Default {
            return Err(RunError::rejected(format!(
                "--purge could erase the Jobs {server} or those {history}; {}",
                places.describe_options()
            )));
        } else if access == Access::Read {
            print_note(&format!("Looking {server}. For local runs, add {history_option}."));
        }
        Ok(())
    }

    fn serves_history(&self) -> bool {
        self.local.server == Place::Server
    }

    fn describe(&self, namespace: Option<&str>) -> Places {
        let selected = self.selected.as_ref().ok();
        let connection = match selected {
            Some(Selection::Server(connection)) => Some(connection),
            _ => None,
        };
        let default = connection.map_or(DEFAULT_NAMESPACE, |one| one.client.default_namespace());
        let namespace = namespace.unwrap_or(default);
        let data_dir = selected.and_then(Selection::data_dir);
        let format_option = |name: &str, path: &std::path::Path| {
            format!("--{name} {}", quote(&path.to_string_lossy()))
        };
        let history = self.local.history.as_ref();
        Places {
            namespace: namespace.into(),
            server: match (connection.and_then(|one| one.server.as_ref()), data_dir) {
                (Some(server), _) => server.describe(namespace),
                (None, Some(path)) => format!("in {}", path.display()),
                (None, None) => "on the server".into(),
            },
            server_option: match data_dir.map(|path| path.join("kubeconfig")) {
                Some(file) => file.exists().then(|| format_option("kubeconfig", &file)),
                None => connection.and_then(|one| one.option.clone()),
            },
            history: history.map(LocalHistory::describe).unwrap_or_default(),
            history_option: history
                .map(|one| format_option("data-dir", &one.data_dir))
                .unwrap_or_default(),
            serves_history: self.serves_history(),
        }
    }
}
