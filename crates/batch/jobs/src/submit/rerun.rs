//! Plans a Job that runs a finished sweep again, in whole or in part and with any changes.

use std::path::PathBuf;

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_api::custom_owner::CustomOwner;
use piecework_batch_api::{attempts::is_command, files::UPLOAD_ANNOTATION, history::JobOutcome};
use piecework_client::untyped::Failure;
use piecework_explain::text::neutralize;
use serde_json::Value;

use crate::{
    command::{
        build::draw_name_suffix,
        caller::Caller,
        files::{mirror_output_directories, request_upload},
        host::runs_as,
        notice, passed_variables, references,
        rerun::{Template, changes_command, check_indexes, is_gang, rename},
        sources::{Grid, read_file, read_on_thread},
        spec::{CommandSpec, StalePolicy},
    },
    object::{
        access::{find_annotation, job_spec},
        authorship::find_other_user,
        fields::{reads_stdin, uses_upload},
        manifest::read_job,
    },
    results::collect::collects_files,
    resume::{Resumption, review_rerun},
    submit::{
        plan::{JobOrigin, JobPlan},
        request::SubmitRequest,
        upload::{Upload, abbreviate, reuse},
    },
    sweep::{ItemList, ItemSelection, Sweep, SweepBase, SweepRun},
    verdict::record_settings,
};

/// What to run again, and with which changes.
#[derive(Debug, Clone)]
pub struct RerunSpec {
    pub selection: ItemSelection,
    /// With a name, the new Job starts a sweep of its own.
    pub changes: CommandSpec,
}

/// Removes the caller from `request` if the sweep is another user's.
///
/// # Errors
///
/// Fails if that user's Job would act with the caller's rights.
pub async fn check_owner(
    sweep: &Sweep,
    spec: &RerunSpec,
    request: &mut SubmitRequest,
) -> Result<(), Failure> {
    let job = &sweep.newest.job;
    if let Some(caller) = &request.caller
        && let Some(user) = find_other_user(&sweep.reader.client, job, caller).await?
    {
        if let Some(risk) = find_risk(job, spec, request) {
            return Err(Failure::usage(format!(
                "job/{} belongs to {user}, and {risk}",
                sweep.name()
            )));
        }
        request.caller = None;
    }
    Ok(())
}

/// Says how a rerun of another user's Job would use the caller's rights, and what to do instead.
fn find_risk(job: &Job, spec: &RerunSpec, request: &SubmitRequest) -> Option<&'static str> {
    if request.is_ephemeral_server {
        Some("would run with your rights here; rerun it on its own server, or ask them to")
    } else if spec.changes.name.is_some() {
        Some("would become yours under another name; remove --name")
    } else if reads_stdin(job) {
        Some("would read your standard input; ask them to rerun it")
    } else if spec.changes.upload.is_some() {
        Some("its command could select your ignored files; remove --upload")
    } else if uses_upload(job)
        && spec.changes.execution.env.iter().any(|(_, value)| value.contains('/'))
    {
        Some("a path in --env would not lead to its uploaded files; ask them to rerun it")
    } else if collects_files(job) && !request.detach {
        Some("would write to your directory; add --detach, then use `piecework results --dir DIR`")
    } else {
        None
    }
}

/// Builds a rerun, which will be created beside the `supplied` objects. A Job among them is the
/// edited manifest, and takes the place of the recorded one. Reports a note and returns `None` if no
/// item is left. Call [`check_owner`] first.
///
/// # Errors
///
/// Fails if the sweep is unfinished or an operator's, or if the changes are impossible or invalid.
pub async fn plan(
    sweep: &Sweep,
    spec: &RerunSpec,
    supplied: &[Value],
    request: &SubmitRequest,
) -> Result<Option<JobPlan>, Failure> {
    check(sweep, spec)?;
    sweep.ensure_finished().await?;
    let client = &sweep.reader.client;
    let caller = request.caller.as_ref();
    let changes = &spec.changes;
    let sources = changes.sources.clone();
    let grid = read_on_thread(move || Grid::load(&sources, &read_file)).await?;
    let edited = supplied.iter().find_map(|object| {
        Some(SweepRun { job: read_job(object)?, manifest: object.clone(), ..sweep.newest.clone() })
    });
    let newest = edited.as_ref().unwrap_or(&sweep.newest);
    let (mut items, first) = match &edited {
        Some(run) => (ItemList::from_job(&run.job, ItemList::NEW), None),
        None => (sweep.read_list(newest).await?, sweep.read_chain().await?.pop()),
    };
    let first = first.as_ref().unwrap_or(newest);
    let template = Template { newest: &newest.job, first: &first.job, items: &items };
    let (mut origin, inputs, mut job) =
        template.derive(changes, grid, caller, draw_name_suffix())?;
    if edited.is_some() {
        origin = JobOrigin::Manifest;
    }
    if let Some(command) = &changes.policies.on_failure {
        let caller = caller.ok_or_else(|| {
            let name = sweep.name();
            Failure::usage(format!("job/{name} is another user's; remove --on-failure"))
        })?;
        notice::apply(&mut job, command, caller)?;
    }
    if !changes.sources.is_empty() {
        items = ItemList::from_inputs(&job, &inputs);
    }
    if request.is_ephemeral_server {
        record_settings(&mut job, supplied);
    }
    let mut selection = spec.selection.clone();
    if let ItemSelection::Indexes(indexes) = &selection {
        check_indexes(&job, sweep.name(), indexes)?;
    }
    // The snapshot must serve all items, because later reruns use it too.
    let mut upload = match changes.upload.clone() {
        Some(directory) => Some(scan(directory, &mut job, inputs.clone(), caller.cloned()).await?),
        None => None,
    };
    let mut replaceable = Vec::new();
    if changes.name.is_none() {
        let (job, sources, upload) = (&mut job, &changes.sources, upload.as_mut());
        let rerun = Resumption { job, inputs: &inputs, sources, upload, policy: changes.stale };
        let image = changes.image.as_deref();
        let review =
            review_rerun(sweep, request, rerun, items.clone(), &mut selection, image, supplied);
        replaceable = Box::pin(review).await?;
    }
    let remainder = sweep.select(&mut job, &mut items, &selection).await?;

    if job_spec(&job).completions == Some(0) {
        let name = sweep.name();
        client.inform(&format!("nothing to rerun: every item of job/{name} has succeeded"));
        if !is_worth_recording(sweep, &job, changes) {
            return Ok(None);
        }
    }
    match &changes.name {
        Some(name) => rename(&mut job, name)?,
        None => sweep.link(&mut job, items.number, remainder.continuation).await?,
    }
    crate::submit::image::choose_for_rerun(client, &mut job, changes.image.as_deref())?;
    let base = SweepBase {
        name: sweep.name().to_owned(),
        newest: Some(sweep.newest.clone()),
        replaceable,
        ..SweepBase::default()
    };
    let mut plan = JobPlan {
        job,
        inputs,
        origin,
        manifest: if origin == JobOrigin::Options { Value::Null } else { newest.manifest.clone() },
        given: changes.clone(),
        upload,
        base: Some(base),
        ..JobPlan::default()
    };
    if request.is_ephemeral_server {
        let missing = references::find_missing(&plan.encode()?, supplied).join(", ");
        if !missing.is_empty() {
            return Err(Failure::usage(format!(
                "job/{} needs {missing}, which history does not keep; pass a manifest with -f FILE",
                sweep.name()
            )));
        }
    }
    if plan.upload.is_none() {
        reuse_snapshot(sweep, &mut plan, request).await?;
    }
    Ok(Some(plan))
}

/// Makes the new paths of a rerun lead to the earlier Job's snapshot, if it has one.
async fn reuse_snapshot(
    sweep: &Sweep,
    JobPlan { job, inputs, given, .. }: &mut JobPlan,
    request: &SubmitRequest,
) -> Result<(), Failure> {
    let Some(digest) = find_annotation(job, UPLOAD_ANNOTATION) else { return Ok(()) };
    let client = &sweep.reader.client;
    client.report(&format!(
        "using the same files as before (snapshot {}); --upload DIR takes a new snapshot",
        abbreviate(digest)
    ));
    let has_new_paths = changes_command(&sweep.newest.job, given)
        || !given.execution.env.is_empty()
        || passed_variables::list_names(job).next().is_some();
    let caller = request.caller.as_ref();
    if caller.is_some_and(|caller| runs_as(job, caller) || has_new_paths) {
        reuse(client, job, &request.namespace, inputs, caller).await?;
    }
    Ok(())
}

/// Chooses the files of `directory` for `job`, in place of its earlier snapshot.
async fn scan(
    directory: PathBuf,
    job: &mut Job,
    inputs: Vec<ConfigMap>,
    caller: Option<Caller>,
) -> Result<Upload, Failure> {
    let mut changed = job.clone();
    request_upload(&mut changed, &directory)?;
    let upload;
    (upload, *job) = read_on_thread(move || {
        mirror_output_directories(&mut changed, &directory);
        Ok((Upload::scan(&directory, &mut changed, &inputs, caller.as_ref())?, changed))
    })
    .await?;
    Ok(upload)
}

fn check(sweep: &Sweep, spec: &RerunSpec) -> Result<(), Failure> {
    let name = sweep.name();
    if let Some(owner) = CustomOwner::from_metadata(&sweep.newest.job.metadata) {
        // A copy would have the labels and host names of its owner's Jobs without being one.
        return Err(Failure::usage(neutralize(&format!(
            "cannot rerun job/{name}: it is part of {owner}, whose operator would not manage a \
             copy; create that object again instead"
        ))));
    }
    let is_partial = spec.selection != ItemSelection::All;
    if is_partial && !spec.changes.sources.is_empty() && sweep.reader.history.is_none() {
        return Err(Failure::usage(format!(
            "cannot match new items with those of job/{name}, because this server keeps no \
             history; run all of them, or keep the earlier items"
        )));
    }
    Ok(())
}

/// Returns whether a rerun that has no items to run must still be created, because it changes the
/// sweep's outcome, its verdict or the options that a later `--resume` compares.
fn is_worth_recording(sweep: &Sweep, job: &Job, changes: &CommandSpec) -> bool {
    let has_news = sweep.status().outcome != JobOutcome::Complete
        || changes_command(&sweep.newest.job, changes)
        || changes.execution.list_variables().next().is_some();
    let can_be_resumed = sweep.reader.history.is_some() && is_command(&job.metadata);
    (changes.stale == Some(StalePolicy::Keep) || (has_news && can_be_resumed))
        && changes.name.is_none()
        && !is_gang(job)
}
