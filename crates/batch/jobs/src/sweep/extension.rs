//! Makes a new Job the next run of a sweep.

use std::path::PathBuf;

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt;
use piecework_batch_api::{
    attempts::is_command,
    history::JobOutcome,
    items::{
        COMPLETION_INDEX_VARIABLE, ItemIndexes, ItemRules, ItemSummary, Parameters, Placeholder,
        RERUN_OF_ANNOTATION,
    },
    sweep::{Continuation, RERUN_OF_LABEL, SWEEP_ANNOTATION, find_original_uid},
    transfer::find_bucket,
};
use piecework_client::{
    path::namespace_path,
    untyped::{ApiClient, Failure, append_query, watcher::list},
};
use piecework_snapshot::named_files::INDEX_OFFSET_VARIABLE;
use serde_json::json;

use super::{ItemList, Sweep, SweepPart, SweepRun, confirm_successes};
use crate::{
    command::{
        rerun::{format_name, narrow, rename, runs_items_separately},
        spec::CommandSpec,
    },
    control::ensure_not_held,
    names::{find_sweep, is_here},
    object::{
        access::{
            find_variable, job_spec, job_spec_mut, job_status, main_container, set_annotation,
            set_variable,
        },
        fields::find_inputs,
        requests::get_job,
    },
    results::source::ensure_readable,
    suggestion::{suggest, suggest_for},
};

/// The items that a new run runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ItemSelection {
    All,
    /// Those without a success.
    Unsuccessful,
    Indexes(ItemIndexes),
}

/// What a new run leaves to earlier ones.
#[derive(Default)]
pub struct Remainder {
    /// Has everything but the name, number and list.
    pub continuation: Continuation,
    pub parts: Vec<SweepPart>,
}

/// What the runs of a sweep hold for the items of a list.
pub(crate) struct Survey {
    /// Newest first.
    parts: Vec<SweepPart>,
    /// One for each part.
    summaries: Vec<ItemSummary>,
    pub succeeded: ItemIndexes,
    /// Those of them whose output is stored.
    pub whole: ItemIndexes,
    failed: ItemIndexes,
}

impl Survey {
    /// Iterates over the runs, newest first.
    pub fn iter(&self) -> impl Iterator<Item = (&SweepPart, &ItemSummary)> {
        self.parts.iter().zip(&self.summaries)
    }

    /// Gives each success an index of its own, if `job` has none and its completions add up.
    pub fn number_completions(&mut self, job: &Job) {
        if !ItemRules::new(job.clone(), false).counts_pods {
            return;
        }
        let mut total = 0;
        for part in &mut self.parts {
            let own = job_status(&part.run.job).succeeded.unwrap_or(0).unsigned_abs();
            part.indexes = ItemIndexes::from_iter(total..total + own);
            total += own;
        }
        self.succeeded = ItemIndexes::from_count(total);
    }
}

/// Says that nothing can take the place of `job` before it has finished.
pub fn refuse_unfinished(client: &ApiClient, job: &Job) -> Failure {
    let name = Continuation::from_job(job).name;
    let wait = suggest_for(client, job, &["wait", &format!("job/{name}")]);
    let cancel = suggest_for(client, job, &["cancel", &name]);
    Failure::usage(format!(
        "job/{name} has not finished; wait with `{wait}`, or stop it with `{cancel}`"
    ))
}

impl Sweep {
    /// Checks that a new run can start.
    ///
    /// # Errors
    ///
    /// Fails if the newest one has not finished, or if a request fails.
    pub async fn ensure_finished(&self) -> Result<(), Failure> {
        let name = self.name();
        if find_bucket(&self.newest.job).is_some() {
            ensure_readable(self.reader.history.as_ref(), &self.newest.job)?;
        }
        if self.newest.outcome == JobOutcome::Active {
            ensure_not_held(&format!("job/{name}"), &self.newest.job.metadata)?;
            return Err(refuse_unfinished(&self.reader.client, &self.newest.job));
        }
        if self.is_stopping().await? {
            return Err(Failure::usage(format!(
                "job/{name} was deleted, but some items still run; try again when they have stopped"
            )));
        }
        Ok(())
    }

    /// Returns whether the newest run was deleted, and its processes may still write files.
    pub(crate) async fn is_stopping(&self) -> Result<bool, Failure> {
        if self.newest.outcome != JobOutcome::Interrupted {
            return Ok(false);
        }
        let path = namespace_path::<Pod>(&self.reader.namespace);
        let selector = format!("batch.kubernetes.io/controller-uid={}", self.newest.uid());
        let phases = "status.phase!=Succeeded,status.phase!=Failed";
        let path = append_query(&path, &[("labelSelector", &selector), ("fieldSelector", phases)]);
        Ok(!list(&self.reader.client, &path).await?.0.is_empty())
    }

    /// Narrows `job`, which runs all of `items`, to `selection`. That can leave no completions.
    pub(crate) async fn select(
        &self,
        job: &mut Job,
        items: &mut ItemList,
        selection: &ItemSelection,
    ) -> Result<Remainder, Failure> {
        let newest = &self.newest;
        // A copy of the newest Job has its offset, which only a partial rerun needs.
        set_variable(job, INDEX_OFFSET_VARIABLE, None);
        if *selection != ItemSelection::All && self.reader.history.is_none() {
            confirm_successes(&self.reader.client, &newest.job).await?;
        }
        let is_alike = runs_items_separately(job) == runs_items_separately(&newest.job);
        let survey = match selection {
            ItemSelection::All => return Ok(Remainder::default()),
            ItemSelection::Unsuccessful if !is_alike => return Ok(Remainder::default()),
            ItemSelection::Unsuccessful if !runs_items_separately(job) => {
                return Ok(self.count_off(job));
            }
            _ => self.survey(job, items, false).await?,
        };
        let selected = match selection {
            ItemSelection::Indexes(indexes) => indexes.clone(),
            _ => items.indexes.difference(&survey.succeeded),
        };
        let mut remainder = self.narrow(survey, job, items, &selected)?;
        remainder.continuation.previous.take_if(|_| !is_alike);
        Ok(remainder)
    }

    /// Returns the number of the newest run that has run items.
    fn find_previous(&self) -> Option<u32> {
        match job_spec(&self.newest.job).completions {
            Some(0) => self.newest.continuation.previous,
            _ => Some(self.newest.continuation.number),
        }
    }

    /// Leaves the missing completions of a Job whose items cannot be told apart or separated.
    fn count_off(&self, job: &mut Job) -> Remainder {
        let status = self.status();
        let is_gang = ItemIndexes::from_job(job).is_some();
        let completions = &mut job_spec_mut(job).completions;
        let mut remainder = Remainder::default();
        remainder.continuation.previous = self.find_previous();
        let succeeded = match *completions {
            Some(total) if status.outcome == JobOutcome::Complete => total,
            Some(_) if is_gang => 0,
            Some(total) => status.succeeded.try_into().unwrap_or(total).min(total),
            // One success means that a work queue is empty.
            None if status.succeeded > 0 => 0,
            None => return remainder,
        };
        *completions = Some(completions.unwrap_or(0) - succeeded);
        remainder.continuation.succeeded = succeeded.unsigned_abs();
        // Without completions, the Job would not show that the sweep has an item.
        remainder.continuation.indexes = (!is_gang).then(|| ItemIndexes::from_count(1).to_string());
        remainder
    }

    /// Matches `items`, which `job` runs, with earlier ones. With `has_files`, the summaries include
    /// the files of the successes.
    pub(crate) async fn survey(
        &self,
        job: &mut Job,
        items: &mut ItemList,
        has_files: bool,
    ) -> Result<Survey, Failure> {
        let earlier = Parameters::from_job(&self.newest.job);
        if earlier.names() != items.parameters.names() {
            return Err(Failure::usage(format!(
                "cannot match the new items with those of job/{}, whose parameters are {:?}; keep \
                 their names and order, or remove --failed and --index",
                self.name(),
                earlier.names()
            )));
        }
        self.separate_indexes(job, items).await?;
        let survey = self.survey_records(job, items, has_files).await?;
        let oldest = survey.parts.last().map(|part| &part.run.continuation);
        if !self.implies_successes(items) && oldest.is_some_and(|run| run.previous.is_some()) {
            self.reader.client.warn_once(&format!(
                "the record of an earlier run of job/{} is gone, so its items count as \
                 not done",
                self.name()
            ));
        }
        Ok(survey)
    }

    /// Returns whether the newest run shows that all other `items` have succeeded, even if their
    /// records are gone. Results in a bucket expire, and must then be computed again.
    fn implies_successes(&self, items: &ItemList) -> bool {
        let SweepRun { job, continuation, .. } = &self.newest;
        items.number == continuation.list
            && continuation.has_only_successes()
            && find_bucket(job).is_none()
    }

    /// Like [`Self::survey`], for a `job` that already belongs to the sweep.
    pub(crate) async fn survey_records(
        &self,
        job: &Job,
        items: &mut ItemList,
        has_files: bool,
    ) -> Result<Survey, Failure> {
        let parts = self.divide(items).await?;
        let mut summaries = Vec::new();
        let mut succeeded = Vec::new();
        let mut whole = Vec::new();
        let mut failed = Vec::new();
        for part in &parts {
            let earlier = &part.run.job;
            let summary = match has_files || !part.indexes.is_empty() {
                true => self.summarize(&part.run, has_files).await?,
                false => ItemSummary::default(),
            };
            succeeded.extend(part.select(&summary.list_succeeded()).iter());
            succeeded.extend(part.select(&list_counted_successes(earlier)).iter());
            if collects_all(earlier, job) {
                whole.extend(part.select(&summary.list_whole()).iter());
            }
            failed.extend(part.select(&ItemIndexes::failed(earlier)).iter());
            summaries.push(summary);
        }
        if self.implies_successes(items) {
            let own = ItemList::from_job(&self.newest.job, items.number).indexes;
            succeeded.extend(items.indexes.difference(&own).iter());
        }
        let [succeeded, whole, failed] = [succeeded, whole, failed].map(ItemIndexes::from_iter);
        Ok(Survey { parts, summaries, succeeded, whole, failed })
    }

    /// Makes `job` run only the `selected` of `items`, and leaves the others to earlier runs.
    pub(crate) fn narrow(
        &self,
        Survey { mut parts, succeeded, failed, .. }: Survey,
        job: &mut Job,
        items: &ItemList,
        selected: &ItemIndexes,
    ) -> Result<Remainder, Failure> {
        narrow(job, selected)?;
        let others = items.indexes.difference(selected);
        let unsuccessful = others.difference(&succeeded);
        let unfinished = unsuccessful.difference(&failed).len();
        let continuation = Continuation {
            indexes: (!others.is_empty()).then(|| items.indexes.to_string()),
            succeeded: others.len() - unsuccessful.len(),
            failed: unsuccessful.len() - unfinished,
            unfinished,
            previous: self.find_previous(),
            ..Continuation::default()
        };
        parts.iter_mut().for_each(|part| part.indexes = part.indexes.difference(selected));
        parts.retain(|part| !part.indexes.is_empty());
        Ok(Remainder { continuation, parts })
    }

    /// Keeps an item from seeing an index under which another value has run, because it could
    /// overwrite that item's files. If the list has not just grown at its end, a command that names
    /// its index is refused, and any other gets indexes that are above all earlier ones.
    async fn separate_indexes(&self, job: &mut Job, items: &ItemList) -> Result<(), Failure> {
        let earlier = find_variable(main_container(&self.newest.job), INDEX_OFFSET_VARIABLE);
        let mut offset: u64 =
            earlier.and_then(|each| each.value.as_ref()?.parse().ok()).unwrap_or(0);
        let has_moved = match self.reader.read_lines(&self.newest).await {
            // Its run was killed before it had recorded its inputs.
            Err(failure) if failure.is_not_found() => true,
            lines => !items.lines.starts_with(&lines?),
        };
        if has_moved {
            offset += u64::from(find_inputs(&self.newest.job).map_or(0, |all| all.line_count()));
        }
        let options = CommandSpec::from_job(job).unwrap_or_default();
        let values = options.execution.env.into_iter().map(|(_, value)| value);
        let command = String::from_iter(options.command.into_iter().chain(values));
        let spellings = ["{#}", COMPLETION_INDEX_VARIABLE, &Placeholder::Index.variable()];
        if let Some(spelling) = spellings.iter().find(|text| offset > 0 && command.contains(**text))
        {
            return Err(Failure::usage(format!(
                "the command of job/{} uses {spelling}, so its items must keep their places; add \
                 new ones at the end, or start anew: drop --resume or --failed, or use another \
                 --name",
                self.name()
            )));
        }
        set_variable(job, INDEX_OFFSET_VARIABLE, (offset > 0).then(|| offset.to_string()));
        Ok(())
    }

    /// Returns an empty summary unless records decide the items of `run`.
    async fn summarize(&self, run: &SweepRun, has_files: bool) -> Result<ItemSummary, Failure> {
        let history = self.reader.history.as_ref();
        let Some(history) = history.filter(|_| ItemRules::succeeds_once(&run.job)) else {
            return Ok(ItemSummary::default());
        };
        match history.summarize_items(&run.identify_record(), has_files).await {
            Err(failure) if failure.is_not_found() => Ok(ItemSummary::default()),
            result => result,
        }
    }

    /// Names `job`, and links it to this sweep. `list` is the number of its [`ItemList`].
    pub(crate) async fn link(
        &self,
        job: &mut Job,
        list: u32,
        continuation: Continuation,
    ) -> Result<(), Failure> {
        let reader = &self.reader;
        let original = find_original_uid(&self.newest.job);
        let mut number = self.newest.continuation.number;
        // Another sweep can have the same name. A rival in this one must cause a conflict.
        let name = loop {
            number = number.checked_add(1).ok_or_else(|| Failure::usage("too many reruns"))?;
            let name = format_name(job, self.name(), number);
            match get_job(&reader.client, &reader.namespace, &name).await {
                Ok(other) if find_original_uid(&other) != original => {}
                Err(failure) if !failure.is_not_found() => return Err(failure),
                _ => break name,
            }
        };
        let list = if list == ItemList::NEW { number } else { list };
        let continuation =
            Continuation { name: self.name().to_owned(), number, list, ..continuation };
        set_annotation(job, SWEEP_ANNOTATION, json!(continuation).to_string());
        set_annotation(job, RERUN_OF_ANNOTATION, original);
        job.labels_mut().insert(RERUN_OF_LABEL.into(), original.into());
        rename(job, &name)
    }
}

/// Returns whether the items of `earlier` have stored all files that `job` asks for.
fn collects_all(earlier: &Job, job: &Job) -> bool {
    let [stored, wanted] =
        [earlier, job].map(|job| CommandSpec::from_job(job).unwrap_or_default().collect);
    wanted.iter().all(|pattern| stored.contains(pattern))
}

fn list_counted_successes(job: &Job) -> ItemIndexes {
    match ItemIndexes::from_job(job) {
        Some(_) => ItemIndexes::completed(job),
        None => ItemIndexes::from_count((job_status(job).succeeded > Some(0)).into()),
    }
}

/// The state of a sweep from which a new run was planned.
#[derive(Debug, Clone, Default)]
pub struct SweepBase {
    pub name: String,
    /// `None` if the new Job is the first command of this name in the current directory.
    pub newest: Option<SweepRun>,
    /// The earlier results that the run delivers with its own, as with `--resume`.
    pub parts: Vec<SweepPart>,
    /// The downloaded files of the results that the new Job replaces. The history has them too.
    pub replaceable: Vec<PathBuf>,
}

impl SweepBase {
    /// Checks for a run that has come since, and may no longer occupy its name.
    ///
    /// # Errors
    ///
    /// Fails if there is one, or if a request fails.
    pub async fn ensure_current(&self, client: &ApiClient, namespace: &str) -> Result<(), Failure> {
        let reference = self.newest.as_ref().map_or(&*self.name, SweepRun::uid);
        let current = match find_sweep(&client.silence(), namespace, reference).await {
            Err(failure) if failure.is_not_found() => return Ok(()),
            sweep => sweep?.advance().await?.newest,
        };
        let is_current = match &self.newest {
            Some(newest) => newest.uid() == current.uid(),
            None => !(is_here(current.directory()) && is_command(&current.job.metadata)),
        };
        if is_current { Ok(()) } else { Err(self.describe_conflict(client, namespace)) }
    }

    /// Says that another command came first.
    pub fn describe_conflict(&self, client: &ApiClient, namespace: &str) -> Failure {
        let name = &self.name;
        let wait = suggest(client, namespace, &["wait", name]);
        Failure::usage(format!(
            "another command has just started job/{name}; wait with `{wait}`, then repeat this one"
        ))
    }
}
