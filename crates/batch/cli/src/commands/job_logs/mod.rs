//! `logs job/NAME` across attempts: reads the history, and the Pods for whatever it lacks.
//!
//! Each attempt is printed once, and output that is missing fails the command.

mod printer;

use clap::Args;
use futures::TryStreamExt;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, ContainerRole, JobOutcome, JobRecord},
    items::{ItemIndexes, Parameters, has_item_records},
};
use piecework_client::untyped::Failure;
use piecework_jobs::{
    access::job_spec,
    fields::uses_batches,
    history::{AttemptFilter, HistoryClient, parse_job},
    lease::ReaderLease,
    output::{
        job_reader::JobLogReader, missing::suggest_rerun, sources::JobSources, stream::ReadOptions,
    },
    sweep::{Share, Sweep},
};

use self::printer::Printer;
use super::{logs::select_containers, select::resolve_namespace};
use crate::{Context, options::LogsOptions};

/// The options of `logs` that select attempts of a Job.
#[derive(Debug, Clone, Default, Args)]
#[group(multiple = true, conflicts_with_all = ["selector", "previous"])]
pub struct JobLogsOptions {
    /// Show every attempt of every container of the Job in index order, also after its deletion.
    /// With --follow, then show output as it arrives until the Job ends.
    #[arg(long)]
    pub all: bool,
    /// Like --all, for these items only, such as 3,7-9.
    #[arg(long, value_name = "INDEXES")]
    pub index: Option<ItemIndexes>,
    /// Like --all, for failed attempts only.
    #[arg(long)]
    pub failed: bool,
    /// Print the Job's attempts as JSON, each with its output in `text`.
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    #[arg(conflicts_with_all = ["follow", "prefix"])]
    pub output: Option<String>,
}

impl JobLogsOptions {
    /// Returns `true` if any of the options is given.
    pub fn is_set(&self) -> bool {
        self.all || self.index.is_some() || self.failed || self.output.is_some()
    }
}

/// The executions of a sweep that have the selected items.
struct SweepSources {
    sweep: Sweep,
    /// The selected item, if it is not all.
    index: Option<u32>,
    /// Newest first, and never empty. One without a share is read as a whole.
    executions: Vec<(JobSources, Option<Share>)>,
    /// The selected items whose execution is gone.
    unrecorded: ItemIndexes,
}

impl SweepSources {
    async fn find(
        context: &Context,
        options: &LogsOptions,
        name: &str,
        index: Option<u32>,
    ) -> Result<Self, Failure> {
        let namespace = resolve_namespace(context, &options.scope);
        let (sweep, failure) = Sweep::find_available(&context.client, namespace, name).await?;
        if let Some(failure) = failure.filter(|_| has_item_records(&sweep.newest.job)) {
            let message = format!("cannot read the records of job/{name}: {failure}");
            return Err(Failure::Incomplete(message));
        }
        let mut executions = Vec::new();
        let mut unrecorded = ItemIndexes::default();
        if sweep.newest.place.previous.is_some() {
            let (items, shares) = sweep.read_shares().await?;
            unrecorded = match index {
                None => items,
                Some(index) if items.contains(index) => ItemIndexes::from_iter([index]),
                Some(index) => {
                    return Err(Failure::Usage(format!(
                        "job/{name} has no index {index}: its indexes are {items}"
                    )));
                }
            };
            for share in shares {
                let rest = unrecorded.difference(&share.indexes);
                let job = &share.execution.job;
                if ItemIndexes::from_job(job).is_none() && !has_item_records(job) {
                    // The completions of a manifest without indexes add up.
                    executions.push((sweep.reader.locate_output(&share.execution).await?, None));
                } else if rest.len() < unrecorded.len() {
                    executions
                        .push((sweep.reader.locate_output(&share.execution).await?, Some(share)));
                }
                unrecorded = rest;
            }
        }
        if executions.is_empty() && !unrecorded.is_empty() {
            return Err(Failure::Incomplete(format!(
                "the selected output of job/{name} is no longer stored; to compute it again: {}",
                suggest_rerun(&sweep.reader.client, &sweep.newest.job, &unrecorded)
            )));
        } else if executions.is_empty() {
            executions.push((sweep.reader.locate_output(&sweep.newest).await?, None));
        }
        Ok(Self { sweep, index, executions, unrecorded })
    }

    async fn print(&self, context: &Context, options: &LogsOptions) -> Result<(), Failure> {
        let (newest, (first, _)) = (&self.sweep.newest, &self.executions[0]);
        let printer = Printer::new(&context.terminal, options, Parameters::from_job(&first.job));
        let mut readers = Vec::new();
        let mut leases = Vec::new();
        for (sources, share) in &self.executions {
            readers.push(create_reader(
                context,
                options,
                sources,
                share.as_ref(),
                self.index,
                &printer,
            )?);
            if let Some((_, record)) = sources.archive.as_ref().filter(|_| sources.has_records()) {
                leases.push(ReaderLease::acquire(&context.client, record).await);
            }
        }
        let follows = options.follow && first.job.metadata.uid == newest.job.metadata.uid;
        JobLogReader::print_sweep(&readers, !follows).await?;
        if follows {
            readers[0].follow().await?;
            // Pods can be removed before their logs are opened.
            readers[0].print_existing(true).await?;
        }
        for lease in leases {
            lease.release().await;
        }
        readers.iter().for_each(JobLogReader::compare_with_status);
        JobLogReader::finish(&readers, &self.unrecorded)?;
        self.check_reachable(context, options)
    }

    /// Reports a Job whose running attempts cannot be read. That fails `--follow`.
    fn check_reachable(&self, context: &Context, options: &LogsOptions) -> Result<(), Failure> {
        let newest = &self.sweep.newest;
        let name = self.sweep.name();
        if newest.outcome == JobOutcome::Active && !newest.exists {
            let problem =
                format!("job/{name} is still running elsewhere; only finished attempts are shown");
            if options.follow {
                return Err(Failure::Incomplete(problem));
            }
            context.terminal.write_stderr_line(&format!("Warning: {problem}"));
        }
        Ok(())
    }
}

/// Returns [`Failure::Usage`] if the options are malformed or do not fit the Job.
fn create_reader<'a>(
    context: &'a Context,
    options: &LogsOptions,
    sources: &'a JobSources,
    share: Option<&Share>,
    index: Option<u32>,
    printer: &'a Printer<'a>,
) -> Result<JobLogReader<'a, Printer<'a>>, Failure> {
    let filter = AttemptFilter {
        index: index.map(|index| share.map_or(index, |own| own.find_own_index(index))),
        container: options.named_container().cloned(),
        failed: options.job.failed,
        ..AttemptFilter::default()
    };
    sources.validate(&filter)?;
    let since = match &options.since_time {
        Some(text) => Some(text.parse().map_err(|_| {
            Failure::Usage(format!(
                "invalid --since-time {text:?}: expected a time such as 2030-01-31T12:00:00Z"
            ))
        })?),
        None => options.since.and_then(|age| context.clock.now().checked_sub(age).ok()),
    };
    let mut read = ReadOptions {
        since,
        timestamps: options.timestamps,
        tail_lines: options.tail.and_then(|tail| tail.try_into().ok()),
        limit_bytes: printer.limit_bytes,
        retain_rotated: true,
        ..ReadOptions::default()
    };
    // As in kubectl, these options apply to the merged streams.
    let is_filtered =
        since.is_some() || read.timestamps || read.tail_lines.or(read.limit_bytes).is_some();
    read.separate_streams = options.job.is_set() && !is_filtered && printer.separates_streams();
    Ok(JobLogReader::new(&context.client, sources, share, filter, read, printer))
}

/// Prints the attempts that [`JobLogsOptions`] select.
///
/// # Errors
///
/// Fails if the Job, index or container does not exist, or if output is missing.
pub async fn print_selected(context: &Context, options: &LogsOptions) -> Result<(), Failure> {
    let name = parse_job(options.target.as_deref().unwrap_or_default())?;
    let print = async |index| {
        SweepSources::find(context, options, &name, index).await?.print(context, options).await
    };
    let Some(indexes) = &options.job.index else { return print(None).await };
    if indexes.is_empty() || (options.follow && indexes.len() > 1) {
        return Err(Failure::usage("--index needs an index, and with --follow only one"));
    }
    let mut missing = Vec::new();
    for index in indexes.iter() {
        match print(Some(index)).await {
            Err(failure @ Failure::Incomplete(_)) => missing.push(failure),
            result => result?,
        }
    }
    Failure::combine(missing)
}

/// Serves a plain `logs job/NAME` from the history if the Job has no Pods left. Returns `false` if
/// the caller should read a Pod instead, of the execution that `options.target` then names.
///
/// # Errors
///
/// Fails if the Job does not exist or has no such attempt, or if the output cannot be read.
pub async fn print_if_archived(
    context: &Context,
    options: &mut LogsOptions,
) -> Result<bool, Failure> {
    let target = options.target.as_deref().filter(|target| target.contains('/'));
    let Some(Ok(name)) = target.map(parse_job) else { return Ok(false) };
    let found = SweepSources::find(context, options, &name, None).await?;
    let (sources, _) = &found.executions[0];
    options.target = Some(format!("job/{}", sources.name));
    let options = &*options;
    if options.all_pods && !options.previous && found.sweep.newest.place.previous.is_some() {
        return found.print(context, options).await.map(|()| true);
    }
    let Some((history, record)) = &sources.archive else { return Ok(false) };
    // A run keeps the output of commands only in their journals, not in the logs of Pods.
    let follows_items = options.follow && found.sweep.status().items > Some(1);
    let is_live = context.is_run || (follows_items && record.outcome == JobOutcome::Active);
    if is_live && sources.has_records() && !options.previous {
        return found.print(context, options).await.map(|()| true);
    }
    let awaits_pod =
        record.outcome == JobOutcome::Active && (options.follow || record.totals.attempts == 0);
    if sources.is_named_job && (awaits_pod || sources.has_pods(&context.client).await?) {
        if let Some(items @ 2..) = found.sweep.status().items.filter(|_| !options.all_pods) {
            let part = if uses_batches(&sources.job) { "one batch of the" } else { "one of" };
            context.terminal.write_stderr_line(&format!(
                "Showing {part} {items} items; use --all, --index N or --failed for others"
            ));
        }
        return Ok(false);
    }
    if options.all_pods && options.previous {
        return Err(Failure::Usage(format!(
            "job/{name} has no Pods left: use --all instead of --all-pods --previous"
        )));
    } else if options.all_pods {
        return found.print(context, options).await.map(|()| true);
    }
    let printer = Printer::new(&context.terminal, options, Parameters::from_job(&sources.job));
    let reader = create_reader(context, options, sources, None, None, &printer)?;
    let attempts = list_example_pod(history, record).await?;
    let containers = select_containers(context, options, &job_spec(&sources.job).template)?;
    let selected: Vec<&AttemptEntry> = containers
        .iter()
        .filter_map(|container| {
            let restarts = attempts.iter().filter(|entry| entry.attempt.container == *container);
            restarts.rev().nth(usize::from(options.previous))
        })
        .collect();
    let archives = found.executions.iter().filter_map(|(sources, _)| sources.archive.as_ref());
    let total: u64 = archives.map(|(_, record)| record.totals.attempts).sum();
    let Some(first) = selected.first() else {
        return Err(Failure::usage(format!(
            "job/{name} has no Pods and no such attempt in its history ({total} recorded, {} \
             dropped); see `piecework history {name}`",
            record.dropped.attempts
        )));
    };
    if total > selected.len() as u64 {
        context.terminal.write_stderr_line(&format!(
            "Found {total} attempts in the history, using pod/{}; use --all, --index N or --failed \
             for others",
            first.attempt.pod
        ));
    }
    for entry in selected {
        reader.print_archived(entry).await?;
    }
    JobLogReader::finish(&[reader], &ItemIndexes::default())?;
    found.check_reachable(context, options).map(|()| true)
}

/// Returns the attempts of one Pod: the latest of the first item, or of the first failed item if
/// the Job failed.
async fn list_example_pod(
    history: &HistoryClient,
    record: &JobRecord,
) -> Result<Vec<AttemptEntry>, Failure> {
    let failed = record.outcome == JobOutcome::Failed && record.totals.failed_attempts > 0;
    let mut entries =
        history.list_attempts(record, &AttemptFilter { failed, ..Default::default() });
    let mut latest: Option<Attempt> = None;
    while let Some(AttemptEntry { attempt, .. }) = entries.try_next().await? {
        match &latest {
            _ if attempt.container_role == ContainerRole::Child => {}
            Some(latest) if latest.index != attempt.index => break,
            Some(_) if attempt.container_role != ContainerRole::Main => {}
            _ => latest = Some(attempt),
        }
    }
    let Some(Attempt { pod, index, .. }) = latest else { return Ok(Vec::new()) };
    let filter = AttemptFilter { pod: Some(pod), index, ..Default::default() };
    history.list_outputs(record, &filter).try_collect().await
}
