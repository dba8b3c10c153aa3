//! Plans a Job that runs a finished sweep again, in whole or in part and with any changes.

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_api::custom_owner::CustomOwner;
use piecework_batch_api::{history::JobOutcome, items::ItemIndexes};
use piecework_client::untyped::Failure;
use piecework_explain::text::neutralize;
use serde_json::Value;

use crate::{
    access::job_spec,
    build::{
        command::draw_name_suffix,
        gang::uses_gang,
        notice,
        rerun::{Template, needs_rebuild, rename},
        sources::Grid,
        spec::CommandSpec,
    },
    caller::Caller,
    fields::{encode, is_command_job},
    manifest::write_job,
    resume::warn_about_kept_results,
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
}

/// Builds a rerun. `grid` has the items of the sources in `spec`, and `caller` is unset for another
/// user's Job. Reports a note and returns `None` if no item is left.
///
/// # Errors
///
/// Fails if the sweep is unfinished or an operator's, or if the changes are impossible or invalid.
pub async fn plan(
    sweep: &Sweep,
    spec: &RerunSpec,
    grid: Option<Grid>,
    caller: Option<&Caller>,
) -> Result<Option<Rerun>, Failure> {
    check(sweep, spec)?;
    sweep.ensure_finished().await?;
    let client = &sweep.reader.client;
    let changes = &spec.changes;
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
    if let Some(caller) = caller.filter(|_| changes.name.is_none() && changes.sources.is_empty()) {
        let replaced = match &spec.selection {
            ItemSelection::All => None,
            ItemSelection::Unsuccessful => Some(ItemIndexes::default()),
            ItemSelection::Indexes(indexes) => Some(indexes.clone()),
        };
        if let Some(replaced) = replaced {
            Box::pin(warn_about_kept_results(sweep, &job, &items, &inputs, &replaced, caller))
                .await?;
        }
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
    crate::image::choose_for_rerun(client, &mut job, changes.image.as_deref())?;
    let mut manifest = if is_rebuilt { encode(&job)? } else { newest.manifest.clone() };
    write_job(&mut manifest, &job)?;
    let options = CommandSpec::from_job(&job).ok().filter(|_| is_rebuilt);
    Ok(Some(Rerun { manifest, inputs, options }))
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
        || !changes.execution.env.is_empty();
    has_news
        && changes.name.is_none()
        && sweep.reader.history.is_some()
        && is_command_job(job)
        && !uses_gang(job)
}
