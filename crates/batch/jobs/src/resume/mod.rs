//! Makes a new run continue a sweep, with `--resume` or as a partial rerun (ADR 0066).
//!
//! A run keeps no result that differs from what it would compute, unless `--stale` has decided
//! (ADR 0073). The [verdict](crate::verdict) relies on that.

mod commands;
mod comparison;
mod files;
mod rerun;
mod settings;
mod uploads;

use std::{collections::HashMap, os::unix::fs::MetadataExt, path::PathBuf};

use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use kube::ResourceExt;
use piecework_batch_api::{
    attempts::is_command,
    extensions::{JobExtensions, SUBMITTED_AT_ANNOTATION},
    history::JobOutcome,
    items::{ItemIndexes, ItemSummary, Parameters},
};
use piecework_client::untyped::{ApiClient, Failure, limits::RECONNECT_DELAY};
use piecework_explain::text::{count, format_list, neutralize};

pub(crate) use self::rerun::review_rerun;
use self::{
    comparison::Comparison,
    files::{NamedFiles, Naming, list_named},
    uploads::Collected,
};
use crate::{
    command::{
        sources::Source,
        spec::{CommandSpec, StalePolicy},
        transfer,
    },
    control::ensure_not_held,
    history::{HistoryClient, content::open_retrying_store},
    names::{self, is_here},
    object::{
        access::job_spec,
        authorship::find_other_user,
        fields::{find_inputs, reads_stdin, uses_work_directory},
    },
    results::source::{Chunk, Gap, Patience, ReadOptions, Stage},
    submit::{image::CurrentImage, request::SubmitRequest, upload::Upload},
    suggestion::suggest,
    sweep::{ItemList, Remainder, Survey, Sweep, SweepBase, SweepPart, SweepRows, SweepRun},
    verdict::{context::Context, record},
};

/// A command that continues a sweep, with `--resume` or as a partial rerun. Its Job has all items.
pub struct Resumption<'a> {
    pub job: &'a mut Job,
    /// The ConfigMaps with its lines.
    pub inputs: &'a [ConfigMap],
    /// The options that gave those lines.
    pub sources: &'a [Source],
    pub upload: Option<&'a mut Upload>,
    pub policy: Option<StalePolicy>,
}

/// What `--resume` has to do.
pub enum ResumePlan {
    /// Create the Job.
    Create(Box<SweepBase>),
    /// Nothing, because this Job is running all items that have no success.
    Running(Box<Job>),
    /// Nothing, because there are no items and there were none before.
    Empty,
}

/// Narrows the Job to the items that have no current result, and links it to its sweep if there is one.
///
/// Waits for a running run, unless the request is detached.
///
/// # Errors
///
/// Fails if results are stale and there is no policy for them, or if a request fails.
pub async fn plan(
    client: &ApiClient,
    request: &SubmitRequest,
    mut command: Resumption<'_>,
) -> Result<ResumePlan, Failure> {
    let job = &mut *command.job;
    let name = job.name_any();
    if HistoryClient::discover(client).await?.is_none() {
        let rerun = suggest(client, &request.namespace, &["rerun", &name, "--failed"]);
        let problem =
            format!("this server keeps no history; set PIECEWORK_BUCKET, or use `{rerun}`");
        return Err(refuse(&name, &problem));
    } else if !transfer::is_possible(job) && !client.is_piecework().await? {
        return Err(refuse(&name, transfer::REQUIREMENT));
    }
    let mut items = ItemList::from_inputs(job, command.inputs);
    let sweep = loop {
        if let Some(caller) = &request.caller {
            record(client, &request.namespace, job, caller).await?;
            Context { resume: true, ..Context::from_job(job).unwrap_or_default() }.write(job);
        }
        let Some(sweep) = find_sweep(client, request, job).await? else {
            let base = SweepBase { name, ..SweepBase::default() };
            return Ok(if items.indexes.is_empty() {
                ResumePlan::Empty
            } else {
                ResumePlan::Create(base.into())
            });
        };
        let is_active = sweep.newest.outcome == JobOutcome::Active && sweep.newest.exists;
        if is_active {
            ensure_not_held(&format!("job/{name}"), &sweep.newest.job.metadata)?;
        }
        if !is_active && !sweep.is_stopping().await? {
            break sweep;
        } else if request.detach {
            let named = list_named(job, &items.indexes, command.inputs, request.caller.as_ref())?;
            let is_same = command.policy.is_none()
                && commands::compare(&sweep.newest.job, job).is_empty()
                && !has_newer_files(&sweep.newest.job, &named, command.upload.as_deref());
            if is_active && is_same && is_running(&sweep, &items).await? {
                return Ok(ResumePlan::Running(sweep.newest.job.into()));
            }
            break sweep;
        }
        client.warn_once(&format!(
            "job/{name} is still running; waiting for it to finish (Ctrl-C leaves it running)"
        ));
        tokio::time::sleep(RECONNECT_DELAY).await;
    };
    sweep.ensure_finished().await?;
    let [before, now] = [&sweep.newest.job, job].map(describe_parameters);
    let (remainder, replaceable) = match command.policy {
        _ if before == now => select(&sweep, request, &mut command, &mut items).await?,
        Some(StalePolicy::Rerun) => Default::default(),
        _ => {
            let problem = format!(
                "its items are {now} instead of {before}, so no result matches; add --stale rerun \
                 to run them all, or use another --name"
            );
            return Err(refuse(&name, &problem));
        }
    };
    let done = remainder.continuation.succeeded;
    let total = items.indexes.len();
    sweep.link(command.job, items.number, remainder.continuation).await?;
    client.inform(&format!("resuming job/{name}: {done} of {total} done, {} to run", total - done));
    let base = SweepBase { name, newest: Some(sweep.newest), parts: remainder.parts, replaceable };
    Ok(ResumePlan::Create(base.into()))
}

/// Narrows the Job, and also returns [`SweepBase::replaceable`].
async fn select(
    sweep: &Sweep,
    request: &SubmitRequest,
    command: &mut Resumption<'_>,
    items: &mut ItemList,
) -> Result<(Remainder, Vec<PathBuf>), Failure> {
    let client = &sweep.reader.client;
    let survey = sweep.survey(command.job, items, true).await?;
    let mut damaged = list_damaged(sweep, &survey).await?;
    let mut collected = None;
    if uses_work_directory(command.job) {
        let files = collected.insert(hide_downloads(sweep, &survey, command).await?);
        damaged.extend(files.list_lost());
    }
    let done = survey.whole.difference(&ItemIndexes::from_iter(damaged));
    let lost = survey.succeeded.difference(&done);

    let named = NamedFiles::new(command.job, &done, command.inputs, request.caller.as_ref())?;
    let mut comparison = Comparison::new(sweep, &survey, &done, Some(&named));
    if !done.is_empty() {
        let image = CurrentImage::find(client, request, command.job, &survey).await?;
        comparison.compare_image(image, command.job);
    }
    let job = command.job.clone();
    let stale = comparison.decide(&job, items, command, "resume").await?;
    if !lost.is_empty() {
        client.warn(&format!(
            "running {} again, because the history lacks output or files",
            count(lost.len().into(), "successful item")
        ));
    }
    let selected = items.indexes.difference(&done.difference(&stale));
    let replaceable = match &collected {
        Some(files) => files.list_replaceable(command.job, &selected).await?,
        None => Vec::new(),
    };
    Ok((sweep.narrow(survey, command.job, items, &selected)?, replaceable))
}

/// Reads the large outputs, whose damage the history cannot see, and returns the items that fail.
async fn list_damaged(sweep: &Sweep, survey: &Survey) -> Result<Vec<u32>, Failure> {
    let select_large = |(part, summary): (&SweepPart, &ItemSummary)| {
        part.restrict(&part.select(&ItemIndexes::parse(&summary.large).unwrap_or_default()))
    };
    let parts = Vec::from_iter(survey.iter().map(select_large));
    let history = sweep.reader.history.as_ref();
    // Damage is expected here, and needs no warning of its own.
    let client = sweep.reader.client.silence();
    let mut rows = SweepRows::open(&client, history, &parts, Patience::Brief).await?;
    let mut damaged = Vec::new();
    for index in rows.list_indexes().iter() {
        let Some((job, row)) = rows.read(index).await?.pop() else { continue };
        let Some(entry) = row.find_chosen().cloned() else { continue };
        let mut output = job.source.read_output(entry, Stage::Finished, ReadOptions::default());
        while let Some(chunk) = output.next().await {
            match chunk {
                Chunk::Gap(Gap::Unavailable) => {
                    return Err(Failure::Connection(client.warnings().join("; ")));
                }
                Chunk::Gap(_) => damaged.push(index),
                _ => {}
            }
        }
    }
    rows.release().await;
    Ok(damaged)
}

/// Makes the items of `command` start without the downloaded files of earlier results.
async fn hide_downloads(
    sweep: &Sweep,
    survey: &Survey,
    command: &mut Resumption<'_>,
) -> Result<Collected, Failure> {
    let (client, newest) = (&sweep.reader.client, &sweep.newest.job);
    let store = open_retrying_store(client, &sweep.reader.namespace).await?;
    let collected = Collected::load(store, survey, newest).await?;
    let guessed = collected.hide(command.job, command.upload.as_deref_mut(), newest);
    let reason = "may belong to a lost result; move your own inputs out of the --collect paths";
    warn(client, &guessed, |paths| format!("not uploading {paths}, which {reason}"));
    Ok(collected)
}

/// Returns whether a file that the items may read was touched after `running` had been submitted.
/// Running items have no records yet, so only the time can tell.
fn has_newer_files(
    running: &Job,
    named: &HashMap<PathBuf, Naming>,
    upload: Option<&Upload>,
) -> bool {
    let annotations = job_spec(running).template.metadata.iter().flat_map(|all| &all.annotations);
    let submitted =
        annotations.filter_map(|all| all.get(SUBMITTED_AT_ANNOTATION)?.parse().ok()).next();
    let inputs = named.iter().filter(|(_, naming)| !naming.role.is_redirection());
    let uploaded = upload.into_iter().flat_map(|upload| {
        upload.selection().entries().iter().map(|entry| upload.directory().join(&entry.path))
    });
    let paths = inputs.map(|(path, _)| path.clone()).chain(uploaded);
    let mut files = paths.filter_map(|path| path.metadata().ok()).filter(|found| found.is_file());
    files.any(|file| Timestamp::new(file.ctime(), file.ctime_nsec() as i32).ok() > submitted)
}

/// Returns whether the newest run is on its way to complete `items`.
async fn is_running(sweep: &Sweep, items: &ItemList) -> Result<bool, Failure> {
    let SweepRun { job, continuation, .. } = &sweep.newest;
    let is_stopping =
        job.metadata.deletion_timestamp.is_some() || JobExtensions::from_job(job).cancel;
    let running = sweep.read_list(&sweep.newest).await?;
    Ok(!is_stopping
        && sweep.status().failed == 0
        && continuation.unfinished == 0
        && (&running.indexes, &running.lines) == (&items.indexes, &items.lines))
}

/// Returns the sweep that `job` continues.
async fn find_sweep(
    client: &ApiClient,
    request: &SubmitRequest,
    job: &Job,
) -> Result<Option<Sweep>, Failure> {
    let name = job.name_any();
    let rerun = suggest(client, &request.namespace, &["rerun", &name, "--failed"]);
    check_resumable(job, &name, &rerun)?;
    let mut sweep = match names::find_sweep(&client.silence(), &request.namespace, &name).await {
        Err(failure) if failure.is_not_found() => {
            client.inform(&format!("job/{name} has no earlier record, so all items run"));
            return Ok(None);
        }
        sweep => sweep?.advance().await?,
    };
    sweep.reader.client = client.clone();
    let earlier = &sweep.newest.job;
    if let Some(directory) = sweep.newest.directory().filter(|path| !is_here(Some(path))) {
        let directory = neutralize(directory);
        client.inform(&format!("the last job/{name} belongs to {directory}, and is not continued"));
        return Ok(None);
    }
    if !is_command(&earlier.metadata) {
        client.inform(&format!("the last job/{name} comes from a manifest, and is not continued"));
        return Ok(None);
    }
    if let Some(caller) = &request.caller
        && let Some(user) = find_other_user(client, earlier, caller).await?
    {
        return Err(refuse(&name, &format!("it belongs to {user}; choose another --name")));
    }
    check_resumable(earlier, &name, &rerun)?;
    Ok(Some(sweep))
}

fn check_resumable(job: &Job, name: &str, rerun: &str) -> Result<(), Failure> {
    if reads_stdin(job) {
        let problem = "it reads standard input, which the history does not keep; pass a file \
                       instead, or start it again with </dev/null";
        return Err(refuse(name, problem));
    }
    CommandSpec::from_job(job)
        .map(drop)
        .map_err(|reason| refuse(name, &format!("{reason}; use `{rerun}`, or another --name")))
}

fn describe_parameters(job: &Job) -> String {
    match (find_inputs(job), ItemIndexes::from_job(job)) {
        (Some(_), _) => format!("{:?}", Parameters::from_job(job).names()),
        (None, Some(_)) => "--array".into(),
        (None, None) => "a single one".into(),
    }
}

/// Prints a warning about `paths`, unless there are none.
fn warn(client: &ApiClient, paths: &[String], describe: impl Fn(String) -> String) {
    if !paths.is_empty() {
        let list = neutralize(&format_list(paths, paths.len() as u64));
        client.warn(&describe(list));
    }
}

fn refuse(name: &str, problem: &str) -> Failure {
    Failure::usage(format!("cannot resume job/{name}: {problem}"))
}
