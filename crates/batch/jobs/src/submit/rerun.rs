//! Plans a Job that runs a finished sweep again, in whole or in part and with any changes.

use std::path::PathBuf;

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_api::custom_owner::CustomOwner;
use piecework_batch_api::{attempts::is_command, history::JobOutcome, items::ItemIndexes};
use piecework_client::untyped::Failure;
use piecework_explain::text::neutralize;
use serde_json::Value;

use crate::{
    command::{
        build::draw_name_suffix,
        caller::Caller,
        files::{mirror_output_directories, request_upload},
        gang::uses_gang,
        notice,
        rerun::{Template, check_indexes, needs_rebuild, rename},
        sources::{Grid, read_file, read_on_thread},
        spec::CommandSpec,
    },
    object::{access::job_spec, fields::encode, manifest::write_job},
    resume::{Resumption, keep_results, record_config_maps},
    submit::{request::SubmitRequest, upload::Upload},
    sweep::{ItemList, ItemSelection, Sweep},
};

/// What to run again, and with which changes.
#[derive(Debug, Clone)]
pub struct RerunSpec {
    /// The name or UID of a Job, which may have been deleted.
    pub job: String,
    pub selection: ItemSelection,
    /// With a name, the new Job starts a sweep of its own.
    pub changes: CommandSpec,
}

/// A Job that repeats an earlier one, and has not been created yet.
pub struct Rerun {
    /// The new Job. A copy keeps any fields that are unknown to this version.
    pub manifest: Value,
    pub inputs: Vec<ConfigMap>,
    /// Its options, if it was built from them instead of copied.
    pub options: Option<CommandSpec>,
    /// The files of a new `--upload`.
    pub upload: Option<Upload>,
}

/// Builds a rerun, which will be created beside the `supplied` objects. `request` has no caller for
/// another user's Job. Reports a note and returns `None` if no item is left.
///
/// # Errors
///
/// Fails if the sweep is unfinished or an operator's, or if the changes are impossible or invalid.
pub async fn plan(
    sweep: &Sweep,
    spec: &RerunSpec,
    supplied: &[Value],
    request: &SubmitRequest,
) -> Result<Option<Rerun>, Failure> {
    check(sweep, spec)?;
    sweep.ensure_finished().await?;
    let client = &sweep.reader.client;
    let caller = request.caller.as_ref();
    let changes = &spec.changes;
    let sources = changes.sources.clone();
    let grid = read_on_thread(move || Grid::load(&sources, &read_file)).await?;
    let newest = &sweep.newest;
    let mut items = sweep.read_list(newest).await?;
    let first = sweep.read_chain().await?.pop().unwrap_or_else(|| newest.clone());
    let template = Template { newest: &newest.job, first: &first.job, items: &items };
    let is_rebuilt = needs_rebuild(&newest.job, changes);
    let (inputs, mut job) = match is_rebuilt {
        true => template.rebuild(changes, grid, caller, draw_name_suffix())?,
        false => {
            template.copy(changes, caller.map_or(1, |caller| caller.cpus), draw_name_suffix())?
        }
    };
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
        record_config_maps(&mut job, supplied);
    }
    let replaced = match &spec.selection {
        ItemSelection::All => None,
        ItemSelection::Unsuccessful => Some(ItemIndexes::default()),
        ItemSelection::Indexes(indexes) => {
            check_indexes(&job, sweep.name(), indexes)?;
            Some(indexes.clone())
        }
    };
    // The snapshot must serve all items, because later reruns use it too.
    let mut upload = match changes.upload.clone() {
        Some(directory) => Some(scan(directory, &mut job, inputs.clone(), caller.cloned()).await?),
        None => None,
    };
    if let Some(replaced) = replaced
        && changes.name.is_none()
    {
        let (job, sources, upload) = (&mut job, &changes.sources, upload.as_mut());
        let rerun = Resumption { job, inputs: &inputs, sources, upload, policy: None };
        let image = changes.image.as_deref();
        Box::pin(keep_results(sweep, request, rerun, items.clone(), &replaced, image)).await?;
    }
    let remainder = sweep.select(&mut job, &mut items, &spec.selection).await?;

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
    let mut manifest = if is_rebuilt { encode(&job)? } else { newest.manifest.clone() };
    write_job(&mut manifest, &job)?;
    let options = CommandSpec::from_job(&job).ok().filter(|_| is_rebuilt);
    Ok(Some(Rerun { manifest, inputs, options, upload }))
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
/// sweep's outcome or the options that a later `--resume` compares.
fn is_worth_recording(sweep: &Sweep, job: &Job, changes: &CommandSpec) -> bool {
    let has_news = sweep.status().outcome != JobOutcome::Complete
        || needs_rebuild(&sweep.newest.job, changes)
        || changes.execution.list_variables().next().is_some();
    has_news
        && changes.name.is_none()
        && sweep.reader.history.is_some()
        && is_command(&job.metadata)
        && !uses_gang(job)
}
