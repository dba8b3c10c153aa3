//! Makes a new Job the next execution of a sweep.

use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt;
use piecework_batch_api::{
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
use piecework_explain::text::count;
use serde_json::json;

use super::{Execution, ItemList, Share, Sweep, confirm_successes};
use crate::{
    access::{job_spec, job_spec_mut, job_status, set_annotation},
    build::{
        rerun::{check_indexes, format_name, narrow, rename, runs_items_separately},
        spec::CommandSpec,
    },
    control::ensure_not_held,
    requests::get_job,
};

/// The items that a new execution runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ItemSelection {
    All,
    /// Those without a success.
    Unsuccessful,
    /// Also those whose output is gone.
    WithoutResult,
    Indexes(ItemIndexes),
}

/// What a new execution leaves to earlier ones.
#[derive(Default)]
pub struct Remainder {
    /// Has everything but the name, number and list.
    pub place: Continuation,
    pub shares: Vec<Share>,
}

impl Sweep {
    /// Checks that a new execution can start.
    ///
    /// # Errors
    ///
    /// Fails if the newest one has not finished, or if a request fails.
    pub async fn ensure_finished(&self) -> Result<(), Failure> {
        let name = self.name();
        self.reader.ensure_bucket(&self.newest.job)?;
        if self.newest.outcome == JobOutcome::Active {
            ensure_not_held(&format!("job/{name}"), &self.newest.job.metadata)?;
            return Err(Failure::usage(format!(
                "job/{name} has not finished; wait with `piecework wait job/{name}`, or stop it \
                 with `piecework cancel {name}`"
            )));
        }
        if self.is_stopping().await? {
            return Err(Failure::usage(format!(
                "job/{name} was deleted, but some items still run; try again when they have stopped"
            )));
        }
        Ok(())
    }

    /// Returns whether the newest execution was deleted, and its processes may still write files.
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
        if let ItemSelection::Indexes(indexes) = selection {
            check_indexes(job, self.name(), indexes)?;
        }
        let newest = &self.newest;
        if *selection != ItemSelection::All && self.reader.history.is_none() {
            confirm_successes(&self.reader.client, &newest.job).await?;
        }
        let is_alike = runs_items_separately(job) == runs_items_separately(&newest.job);
        let mut remainder = match selection {
            ItemSelection::All => return Ok(Remainder::default()),
            ItemSelection::Unsuccessful if !is_alike => return Ok(Remainder::default()),
            ItemSelection::Unsuccessful if !runs_items_separately(job) => self.count_off(job),
            _ => self.select_items(job, items, selection).await?,
        };
        remainder.place.previous = match job_spec(&newest.job).completions {
            _ if !is_alike => None,
            Some(0) => newest.place.previous,
            _ => Some(newest.place.number),
        };
        Ok(remainder)
    }

    /// Leaves the missing completions of a Job whose items cannot be told apart or separated.
    fn count_off(&self, job: &mut Job) -> Remainder {
        let status = self.status();
        let is_gang = ItemIndexes::from_job(job).is_some();
        let completions = &mut job_spec_mut(job).completions;
        let mut remainder = Remainder::default();
        let succeeded = match *completions {
            Some(total) if status.outcome == JobOutcome::Complete => total,
            Some(_) if is_gang => 0,
            Some(total) => status.succeeded.try_into().unwrap_or(total).min(total),
            // One success means that a work queue is empty.
            None if status.succeeded > 0 => 0,
            None => return remainder,
        };
        *completions = Some(completions.unwrap_or(0) - succeeded);
        remainder.place.succeeded = succeeded.unsigned_abs();
        // Without completions, the Job would not show that the sweep has an item.
        remainder.place.indexes = (!is_gang).then(|| ItemIndexes::from_count(1).to_string());
        remainder
    }

    async fn select_items(
        &self,
        job: &mut Job,
        items: &mut ItemList,
        selection: &ItemSelection,
    ) -> Result<Remainder, Failure> {
        let earlier = Parameters::from_job(&self.newest.job);
        if earlier.names() != items.parameters.names() {
            return Err(Failure::usage(format!(
                "cannot match the new items with those of job/{}, whose parameters are {:?}; keep \
                 their names and order, or remove --failed and --index",
                self.name(),
                earlier.names()
            )));
        }
        self.check_positions(job, items).await?;
        let mut shares = self.divide(items).await?;
        let mut succeeded = Vec::new();
        let mut whole = Vec::new();
        let mut failed = Vec::new();
        for share in shares.iter().filter(|share| !share.indexes.is_empty()) {
            let earlier = &share.execution.job;
            let summary = self.summarize(&share.execution).await?;
            succeeded.extend(share.select(&summary.list_succeeded()).iter());
            succeeded.extend(share.select(&list_counted_successes(earlier)).iter());
            if collects_all(earlier, job) {
                whole.extend(share.select(&summary.list_whole()).iter());
            }
            failed.extend(share.select(&ItemIndexes::failed(earlier)).iter());
        }
        let newest = &self.newest;
        // Results in a bucket expire, and must then be computed again.
        let can_expire = find_bucket(&newest.job).is_some();
        if items.number == newest.place.list && newest.place.has_only_successes() && !can_expire {
            // This is known even if their records are gone.
            let own = ItemList::from_job(&newest.job, items.number).indexes;
            succeeded.extend(items.indexes.difference(&own).iter());
        } else if shares.last().is_some_and(|oldest| oldest.execution.place.previous.is_some()) {
            self.reader.client.report(&format!(
                "Warning: the record of an earlier run of job/{} is gone, so its items count as \
                 not done",
                self.name()
            ));
        }
        let [succeeded, whole, failed] = [succeeded, whole, failed].map(ItemIndexes::from_iter);
        let selected = match selection {
            ItemSelection::Indexes(indexes) => indexes.clone(),
            ItemSelection::WithoutResult => {
                self.report_lost(&succeeded.difference(&whole));
                items.indexes.difference(&whole)
            }
            _ => items.indexes.difference(&succeeded),
        };
        narrow(job, &selected)?;
        let others = items.indexes.difference(&selected);
        let unsuccessful = others.difference(&succeeded);
        let unfinished = unsuccessful.difference(&failed).len();
        let place = Continuation {
            indexes: (!others.is_empty()).then(|| items.indexes.to_string()),
            succeeded: others.len() - unsuccessful.len(),
            failed: unsuccessful.len() - unfinished,
            unfinished,
            ..Continuation::default()
        };
        shares.iter_mut().for_each(|share| share.indexes = share.indexes.difference(&selected));
        shares.retain(|share| !share.indexes.is_empty());
        Ok(Remainder { place, shares })
    }

    /// Lets the list of a command that uses its index only grow at the end. Otherwise a new item
    /// could overwrite the files of a finished one.
    async fn check_positions(&self, job: &Job, items: &ItemList) -> Result<(), Failure> {
        let command = CommandSpec::from_job(job).unwrap_or_default().command.concat();
        let spellings = ["{#}", COMPLETION_INDEX_VARIABLE, &Placeholder::Index.variable()];
        if let Some(spelling) = spellings.iter().find(|text| command.contains(**text))
            && !items.lines.starts_with(&self.read_list(&self.newest).await?.lines)
        {
            return Err(Failure::usage(format!(
                "the command of job/{} uses {spelling}, so its items must keep their places; add \
                 new ones at the end, or run all items again",
                self.name()
            )));
        }
        Ok(())
    }

    /// Returns an empty summary unless records decide the items of `execution`.
    async fn summarize(&self, execution: &Execution) -> Result<ItemSummary, Failure> {
        let history = self.reader.history.as_ref();
        let Some(history) = history.filter(|_| ItemRules::succeeds_once(&execution.job)) else {
            return Ok(ItemSummary::default());
        };
        match history.summarize_items(&execution.identify_record()).await {
            Err(failure) if failure.is_not_found() => Ok(ItemSummary::default()),
            result => result,
        }
    }

    fn report_lost(&self, lost: &ItemIndexes) {
        if !lost.is_empty() {
            self.reader.client.report(&format!(
                "Warning: running {} again, because the history lacks output or files",
                count(lost.len().into(), "successful item")
            ));
        }
    }

    /// Names `job`, and links it to this sweep. `list` is the number of its [`ItemList`].
    pub(crate) async fn link(
        &self,
        job: &mut Job,
        list: u32,
        place: Continuation,
    ) -> Result<(), Failure> {
        let reader = &self.reader;
        let original = find_original_uid(&self.newest.job);
        let mut number = self.newest.place.number;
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
        let place = Continuation { name: self.name().to_owned(), number, list, ..place };
        set_annotation(job, SWEEP_ANNOTATION, json!(place).to_string());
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

/// The state of a sweep from which a new execution was planned.
#[derive(Debug, Clone)]
pub struct SweepBase {
    pub name: String,
    /// `None` if the new Job is the first of this name in the current directory.
    pub newest: Option<Execution>,
    /// The earlier results that the run delivers with its own, as with `--resume`.
    pub shares: Vec<Share>,
}

impl SweepBase {
    /// Checks for an execution that has come since, and may no longer occupy its name.
    ///
    /// # Errors
    ///
    /// Fails if there is one, or if a request fails.
    pub async fn ensure_current(&self, client: &ApiClient, namespace: &str) -> Result<(), Failure> {
        let reference = self.newest.as_ref().map_or(&*self.name, Execution::uid);
        let current = match Sweep::find(&client.silence(), namespace, reference).await {
            Err(failure) if failure.is_not_found() => return Ok(()),
            sweep => sweep?.advance().await?.newest,
        };
        let is_current = match &self.newest {
            Some(newest) => newest.uid() == current.uid(),
            None => !super::is_here(current.directory()),
        };
        if is_current { Ok(()) } else { Err(self.describe_conflict()) }
    }

    /// Says that another command came first.
    pub fn describe_conflict(&self) -> Failure {
        let name = &self.name;
        Failure::usage(format!(
            "another command has just started job/{name}; wait with `piecework wait {name}`, then \
             repeat this one"
        ))
    }
}
