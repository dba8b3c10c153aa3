//! `--resume`: makes a new command continue the sweep of its name and directory (ADR 0066).

use std::collections::BTreeSet;

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use kube::ResourceExt;
use piecework_batch_api::{
    extensions::JobExtensions,
    files::UPLOAD_ANNOTATION,
    history::JobOutcome,
    items::{ItemIndexes, Parameters},
};
use piecework_client::untyped::{ApiClient, Failure, limits::RECONNECT_DELAY};
use piecework_explain::text::{format_list, neutralize};
use piecework_snapshot::{Kind, Snapshot};

use crate::{
    access::{find_annotation, job_spec, main_container},
    authorship::find_other_user,
    build::{
        describe_command,
        files::{read_patterns, read_relocation},
        spec::CommandSpec,
        transfer,
    },
    content::open_retrying_store,
    control::ensure_not_held,
    fields::{find_inputs, reads_stdin},
    history::HistoryClient,
    submit::request::SubmitRequest,
    sweep::{Execution, ItemList, ItemSelection, Share, Sweep, SweepBase, is_here},
};

/// What `--resume` has to do.
pub enum ResumePlan {
    Create(Box<SweepBase>),
    /// Nothing, because this Job is running all items that have no success.
    Running(Box<Job>),
    /// Nothing, because there are no items and there were none before.
    Empty,
}

/// Narrows `job` to the items that have no result, and links it to its sweep if there is one.
///
/// Waits for a running execution, unless the request is detached.
///
/// # Errors
///
/// Fails if earlier results would not be those of this command, or if a request fails.
pub async fn plan(
    client: &ApiClient,
    request: &SubmitRequest,
    job: &mut Job,
    inputs: &[ConfigMap],
) -> Result<ResumePlan, Failure> {
    let name = job.name_any();
    if HistoryClient::discover(client).await?.is_none() {
        let problem = "this server keeps no history; set PIECEWORK_BUCKET, or use `piecework rerun \
                       --failed`";
        return Err(refuse(&name, problem));
    } else if !transfer::is_possible(job) && !client.is_piecework().await? {
        return Err(refuse(&name, transfer::REQUIREMENT));
    }
    let mut items = ItemList::from_inputs(job, inputs);
    let sweep = loop {
        let Some(sweep) = find_sweep(client, request, job).await? else {
            let base = SweepBase { name, newest: None, shares: Vec::new() };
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
            if is_active && is_running(&sweep, &items).await? {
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
    let remainder = sweep.select(job, &mut items, &ItemSelection::WithoutResult).await?;

    let done = remainder.place.succeeded;
    let total = items.indexes.len();
    sweep.link(job, items.number, remainder.place).await?;
    client.inform(&format!("resuming job/{name}: {done} of {total} done, {} to run", total - done));
    let base = SweepBase { name, newest: Some(sweep.newest), shares: remainder.shares };
    Ok(ResumePlan::Create(base.into()))
}

/// Returns whether the newest execution is on its way to complete `items`.
async fn is_running(sweep: &Sweep, items: &ItemList) -> Result<bool, Failure> {
    let Execution { job, place, .. } = &sweep.newest;
    let is_stopping =
        job.metadata.deletion_timestamp.is_some() || JobExtensions::from_job(job).cancel;
    let running = sweep.read_list(&sweep.newest).await?;
    Ok(!is_stopping
        && sweep.status().failed == 0
        && place.unfinished == 0
        && (&running.indexes, &running.lines) == (&items.indexes, &items.lines))
}

/// Returns the sweep that `job` continues, after checking that it computes the same.
async fn find_sweep(
    client: &ApiClient,
    request: &SubmitRequest,
    job: &Job,
) -> Result<Option<Sweep>, Failure> {
    let name = job.name_any();
    let options = read_options(job, &name)?;
    let mut sweep = match Sweep::find(&client.silence(), &request.namespace, &name).await {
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
        client.report(&format!("the last job/{name} belongs to {directory}, and is not continued"));
        return Ok(None);
    }
    if let Some(caller) = &request.caller
        && let Some(user) = find_other_user(client, earlier, caller).await?
    {
        return Err(refuse(&name, &format!("it belongs to {user}; choose another --name")));
    }
    let old = read_options(earlier, &name)?;
    check_same_command(earlier, &old, job, &options)?;
    Ok(Some(sweep))
}

fn check_same_command(
    earlier: &Job,
    old: &CommandSpec,
    job: &Job,
    options: &CommandSpec,
) -> Result<(), Failure> {
    let mut lines = Vec::new();
    if old.command != options.command {
        lines.push(format!("before: {}", old.quote_command()));
        lines.push(format!("now:    {}", options.quote_command()));
    }
    let [before, now] = [earlier, job].map(describe_parameters);
    // A rerun cannot match other parameters, remove an option, or collect from finished items.
    let can_adopt = before == now
        && old.set.is_empty()
        && options.set.is_empty()
        && old.clone().merge(options)?.list_differences(options).is_empty()
        && options.collect.iter().all(|pattern| old.collect.contains(pattern));
    lines.extend((before != now).then(|| format!("items:  {now} instead of {before}")));
    lines.extend(old.list_differences(options).iter().map(|flag| format!("{flag} differs")));
    // kubectl can create an edited copy that still has the options.
    let [before, now] = [earlier, job].map(|job| describe_command(main_container(job)));
    if lines.is_empty()
        && before != now
        && Parameters::from_job(earlier) == Parameters::from_job(job)
    {
        lines.extend([format!("before: {before}"), format!("now:    {now}")]);
    }
    if lines.is_empty() {
        return Ok(());
    }
    let name = job.name_any();
    let lines = Vec::from_iter(lines.iter().map(|line| neutralize(line)));
    let shell = if options.shell { " --shell" } else { "" };
    let command = options.quote_command();
    let advice = match can_adopt {
        true => format!(
            "To keep the finished items, run this with any changed options, and then resume:\n  \
             piecework rerun {name} --failed{shell} -- {command}\n\
             To run all items again, leave out --failed, or use another --name."
        ),
        false => "Undo that change to continue, or use another --name to run all items.".into(),
    };
    Err(refuse(&name, &format!("its command has changed:\n  {}\n{advice}", lines.join("\n  "))))
}

fn read_options(job: &Job, name: &str) -> Result<CommandSpec, Failure> {
    if reads_stdin(job) {
        let problem = "it reads standard input, which the history does not keep; pass a file \
                       instead, or start it again with </dev/null";
        return Err(refuse(name, problem));
    }
    CommandSpec::from_job(job).map_err(|reason| {
        refuse(name, &format!("{reason}; use `piecework rerun --failed`, or another --name"))
    })
}

fn describe_parameters(job: &Job) -> String {
    match (find_inputs(job), ItemIndexes::from_job(job)) {
        (Some(_), _) => format!("{:?}", Parameters::from_job(job).names()),
        (None, Some(_)) => "--array".into(),
        (None, None) => "a single one".into(),
    }
}

fn refuse(name: &str, problem: &str) -> Failure {
    Failure::usage(format!("cannot resume job/{name}: {problem}"))
}

/// Says if the image or the stored upload of `job` differs from that of the earlier results.
pub async fn report_changes(client: &ApiClient, base: &SweepBase, job: &Job) {
    let Some(Share { execution, .. }) = base.shares.first() else { return };
    let changed = list_changed_files(client, &execution.job, job).await;
    let upload = match changed.as_deref() {
        Some([]) => None,
        Some(paths) => {
            Some(format!("the upload has changed ({})", format_list(paths, paths.len() as u64)))
        }
        None => Some("the upload has changed".to_owned()),
    };
    let has_items = job_spec(job).completions != Some(0);
    let image = crate::image::describe_change(&execution.job, job, has_items);
    let links = (read_relocation(&execution.job).links != read_relocation(job).links)
        .then(|| "the links that leave the upload have changed".to_owned());
    for change in image.into_iter().chain(upload).chain(links) {
        client.report(&neutralize(&format!("Note: {change}; finished items keep their results")));
    }
}

/// Compares two uploads, apart from collected files. Returns `None` if one cannot be read.
async fn list_changed_files(client: &ApiClient, earlier: &Job, job: &Job) -> Option<Vec<String>> {
    let roots = [earlier, job].map(|job| find_annotation(job, UPLOAD_ANNOTATION));
    if roots[0] == roots[1] {
        return Some(Vec::new());
    }
    let store = open_retrying_store(client, &job.namespace()?).await.ok()?;
    let mut versions = Vec::new();
    for root in roots {
        let snapshot = Snapshot::load(&*store, &root?.parse().ok()?).await.ok()?;
        let files = snapshot.entries().iter().filter(|entry| entry.kind != Kind::Directory);
        let files = files.map(|entry| (entry.path.clone(), entry.size(), entry.mtime));
        versions.push(BTreeSet::from_iter(files));
    }
    let patterns = read_patterns(job);
    let paths = versions[0].symmetric_difference(&versions[1]).map(|(path, ..)| path);
    let paths = paths.filter(|path| patterns.as_ref().is_none_or(|all| !all.matches(path)));
    Some(BTreeSet::from_iter(paths).iter().map(|path| path.display().to_string()).collect())
}
