//! Makes the comparison of `--resume` for a rerun of some items. The user has chosen those, so a
//! stale result among the others is a warning instead of an error.

use std::collections::HashMap;

use piecework_batch_api::{
    files::UPLOAD_DIRECTORY_ANNOTATION,
    history::JobOutcome,
    items::{ItemIndexes, ItemRules},
    sweep::uses_resume,
};
use piecework_client::untyped::Failure;
use piecework_explain::text::count;

use super::{
    Resumption,
    changes::Changes,
    check_resumable,
    comparison::Comparison,
    context::{Context, Extent, UNRECORDED},
    files, hide_downloads, record,
};
use crate::{
    command::{
        rerun::{is_gang, runs_items_separately},
        spec::CommandSpec,
    },
    object::access::find_annotation,
    submit::{
        image::{CurrentImage, choose_for_rerun},
        request::SubmitRequest,
        upload::anchor_program,
    },
    sweep::{ItemList, Survey, Sweep},
};

/// Removes the downloaded results from the new upload of `rerun`, and warns if the results that it
/// keeps are stale.
///
/// Its Job still has all `items`. It will repeat the successes among `replaced`, with the current
/// version of `image` if that is set.
///
/// # Errors
///
/// Fails if the records or the earlier snapshots cannot be read.
pub(crate) async fn keep_results(
    sweep: &Sweep,
    request: &SubmitRequest,
    mut rerun: Resumption<'_>,
    mut items: ItemList,
    replaced: &ItemIndexes,
    image: Option<&str>,
) -> Result<(), Failure> {
    let (client, newest) = (&sweep.reader.client, &sweep.newest.job);
    let is_command = CommandSpec::from_job(newest).is_ok();
    let repeats_all = runs_items_separately(rerun.job) != runs_items_separately(newest)
        || (is_gang(newest) && sweep.status().outcome != JobOutcome::Complete);
    if repeats_all {
        return Ok(());
    }
    let mut job = rerun.job.clone();
    // There is no caller for another user's Job, whose paths must not be read with these rights.
    let caller = request.caller.as_ref();
    let mut named = HashMap::new();
    if caller.is_some() && (is_command || rerun.upload.is_some()) {
        if let Some(directory) = find_annotation(rerun.job, UPLOAD_DIRECTORY_ANNOTATION) {
            anchor_program(directory.as_ref(), &mut job);
        }
        named = files::list_named(&job, &items, rerun.inputs, caller)?;
    }
    let mut survey = sweep.survey(&mut job, &mut items, true).await?;
    if ItemRules::new(newest.clone(), false).counts_pods {
        survey.number_completions();
    }
    let kept = survey.succeeded.difference(replaced);
    let resume = uses_resume(&job);
    let mut context = Context { resume, ..Context::from_job(newest).unwrap_or_default() };
    context.add_lists(rerun.sources);

    let mut comparison =
        Comparison { sweep, survey: &survey, named: &named, changes: Changes::default() };
    if rerun.upload.is_some() {
        hide_downloads(sweep, &survey, &mut rerun).await?;
    }
    if let Some(upload) = &rerun.upload {
        comparison.compare_upload(upload, &context, &kept).await?;
    }
    let recorded = kept.intersection(&list_recorded(&survey));
    if let Some(caller) = caller.filter(|_| is_command) {
        record(client, &request.namespace, &mut job, caller).await?;
        comparison.compare_files(&job, &recorded);
    }
    comparison.compare_command(&job, &kept);
    comparison.changes.remove(UNRECORDED);
    if let Some(image) = image {
        choose_for_rerun(&client.silence(), &mut job, Some(image))?;
        let current = CurrentImage::find(client, request, &job).await?;
        if current.is_known() {
            comparison.compare_image(current, &mut job, &kept);
        } else {
            let description = format!("the image {image} may have changed");
            comparison.changes.add(description, String::new(), kept.iter());
        }
    }

    comparison.changes.accept(Some(&context.accepted));
    let stale = comparison.changes.list_items();
    comparison.add_outdated(&context, Extent::Some, &kept);
    let changes = comparison.changes;
    if rerun.upload.is_some() || image.is_some() {
        mark_outdated(&mut context, &survey, &kept, &stale);
    }
    if context != Context::default() {
        // The submission replaces the digests with those that it records for this Job.
        context.write(rerun.job);
    }
    let results = count(kept.len().into(), "result");
    let doubtful = changes.list_items().len();
    let names_files = survey.iter().any(|(_, summary)| !summary.named_files.is_empty());
    if doubtful > 0 {
        let advice = describe_replacement(sweep, &survey, request);
        client.warn(&format!(
            "{doubtful} of {results} may be stale:{}\nThis rerun keeps those results.\n{advice}",
            changes.describe()
        ));
    } else if caller.is_none()
        && !recorded.is_empty()
        && (names_files || !context.digests.is_empty())
    {
        client.warn(&format!(
            "keeping {results} without a check for changed inputs, which is made only when the \
             Job's owner reruns it in a terminal"
        ));
    }
    Ok(())
}

/// Records the runs that have `stale` results among the `kept` ones.
fn mark_outdated(context: &mut Context, survey: &Survey, kept: &ItemIndexes, stale: &ItemIndexes) {
    for (part, _) in survey.iter() {
        let own = part.indexes.intersection(kept);
        let extent = match own.intersection(stale).len() {
            0 => continue,
            number if number < own.len() => Extent::Some,
            _ => Extent::All,
        };
        let recorded = context.outdated.entry(part.run.uid().into()).or_insert(extent);
        *recorded = extent.max(*recorded);
    }
}

/// Says how to replace the stale results. Only `--resume` also replaces their collected files.
fn describe_replacement(sweep: &Sweep, survey: &Survey, request: &SubmitRequest) -> String {
    let can_resume = request.caller.is_some()
        && sweep.reader.history.is_some()
        && check_resumable(&sweep.newest.job, sweep.name(), "").is_ok();
    if !can_resume {
        return "To replace them, rerun all items, without --failed or --index.".into();
    }
    let is_named = survey.iter().all(|(part, _)| Context::from_job(&part.run.job).is_some());
    let name = if is_named { String::new() } else { format!("--name {} ", sweep.name()) };
    format!(
        "To replace them, repeat the `run` command with {name}--resume --stale rerun\nand any \
         changes that you gave to `rerun`."
    )
}

/// Returns the successes that have recorded their files. A first run without `--name` does not.
fn list_recorded(survey: &Survey) -> ItemIndexes {
    let mut recorded = Vec::new();
    for (part, summary) in survey.iter() {
        if Context::from_job(&part.run.job).is_some() {
            recorded.extend(part.select(&summary.list_succeeded()).iter());
        }
    }
    ItemIndexes::from_iter(recorded)
}
