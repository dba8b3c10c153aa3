//! Makes the comparison of `--resume` for a rerun of some items.

use std::path::PathBuf;

use piecework_batch_api::{
    files::UPLOAD_DIRECTORY_ANNOTATION, history::JobOutcome, items::ItemIndexes, sweep::uses_resume,
};
use piecework_client::untyped::Failure;
use serde_json::Value;

use super::{Resumption, comparison::Comparison, files::NamedFiles, hide_downloads, settings};
use crate::{
    command::{
        rerun::{is_gang, runs_items_separately},
        spec::{CommandSpec, StalePolicy},
    },
    object::{access::find_annotation, fields::uses_work_directory},
    submit::{
        image::{CurrentImage, choose_for_rerun},
        request::SubmitRequest,
        upload::anchor_program,
    },
    sweep::{ItemList, ItemSelection, Sweep},
    verdict::{context::Context, files::FileView, record},
};

/// Checks the results that `rerun` would keep, and removes the downloaded ones from its new upload.
/// Its Job still has all `items`, and will run the current version of `image` if that is set. The
/// `supplied` objects are applied before it.
///
/// Adds the stale items to `selection` if the user wants that, and returns their downloaded files.
///
/// # Errors
///
/// Fails if results are stale and there is no policy for them, or if their records cannot be read.
pub(crate) async fn review_rerun(
    sweep: &Sweep,
    request: &SubmitRequest,
    mut rerun: Resumption<'_>,
    mut items: ItemList,
    selection: &mut ItemSelection,
    image: Option<&str>,
    supplied: &[Value],
) -> Result<Vec<PathBuf>, Failure> {
    let (client, newest) = (&sweep.reader.client, &sweep.newest.job);
    if *selection == ItemSelection::All
        || runs_items_separately(rerun.job) != runs_items_separately(newest)
        || (is_gang(newest) && sweep.status().outcome != JobOutcome::Complete)
    {
        return Ok(Vec::new());
    }
    let mut job = rerun.job.clone();
    // A Job that was built again has no record yet, and must not lose the earlier decisions.
    if let Some(earlier) = Context::from_job(&job).or_else(|| Context::from_job(newest)) {
        Context { resume: uses_resume(&job), ..earlier }.write(&mut job);
    }
    // There is no caller for another user's Job, whose paths must not be read with these rights.
    let caller = request.caller.as_ref().filter(|_| {
        let directory = sweep.newest.directory().map(PathBuf::from);
        FileView::from_job(&job).is_visible() && directory.is_none_or(|path| path.exists())
    });
    let owner = caller.filter(|_| CommandSpec::from_job(newest).is_ok() || rerun.upload.is_some());
    if let Some(caller) = owner {
        if let Some(directory) = find_annotation(rerun.job, UPLOAD_DIRECTORY_ANNOTATION) {
            anchor_program(directory.as_ref(), &mut job);
        }
        record(client, &request.namespace, &mut job, caller).await?;
    }
    let mut survey = sweep.survey(&mut job, &mut items, true).await?;
    let selected = match &*selection {
        ItemSelection::Indexes(indexes) => indexes.clone(),
        _ => items.indexes.difference(&survey.succeeded),
    };
    survey.number_completions(newest);
    let kept = match selection {
        ItemSelection::Indexes(_) => survey.succeeded.difference(&selected),
        _ => survey.succeeded.clone(),
    };

    let mut collected = None;
    let replaces_files = rerun.policy == Some(StalePolicy::Rerun) && uses_work_directory(&job);
    if rerun.upload.is_some() || (replaces_files && caller.is_some()) {
        collected = Some(hide_downloads(sweep, &survey, &mut rerun).await?);
    }
    let named = owner.map(|_| NamedFiles::new(&job, &kept, rerun.inputs, owner)).transpose()?;
    let mut comparison = Comparison::new(sweep, &survey, &kept, named.as_ref());
    let [old, new] =
        [newest, &job].map(|job| CommandSpec::from_job(job).unwrap_or_default().command);
    comparison.accepts_command = rerun.policy.is_none() && rerun.sources.is_empty() && old != new;
    if let Some(image) = image {
        choose_for_rerun(&client.silence(), &mut job, Some(image))?;
        let current = CurrentImage::find(client, request, &job, &survey).await?;
        if current.is_known() {
            comparison.compare_image(current, &mut job);
        } else {
            let description = format!("the image {image} may have changed");
            comparison.changes.add(description, sweep.newest.uid().into(), kept.iter());
        }
    }
    if !request.is_ephemeral_server {
        for (description, evidence) in settings::compare(sweep, supplied).await? {
            comparison.changes.add(description, evidence, kept.iter());
        }
    }
    let stale = comparison.decide(&job, &items, &mut rerun, "rerun").await?;
    if !stale.is_empty() {
        *selection = match runs_items_separately(&job) {
            true => {
                ItemSelection::Indexes(ItemIndexes::from_iter(selected.iter().chain(stale.iter())))
            }
            false => ItemSelection::All,
        };
    }
    match collected {
        Some(files) => files.list_replaceable(rerun.job, &stale).await,
        None => Ok(Vec::new()),
    }
}
