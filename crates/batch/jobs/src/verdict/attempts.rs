//! What only the attempts of a manifest can tell: their images, and whether their logs are stored.

use piecework_batch_api::{
    history::{Attempt, OutputState},
    items::{ItemIndexes, ItemOutcome, ItemRules},
};
use piecework_client::untyped::Failure;

use super::changes::Changes;
use crate::{
    results::source::Patience,
    submit::image::{find_movable_tag, strip_repository},
    sweep::{Survey, Sweep, SweepPart, SweepRows},
};

/// Returns the successes whose output the history no longer has.
pub(super) async fn list_lost(sweep: &Sweep, survey: &Survey) -> Result<ItemIndexes, Failure> {
    if sweep.reader.history.is_none() {
        return Ok(ItemIndexes::default());
    }
    let mut stored = Vec::new();
    for (part, summary) in survey.iter() {
        if ItemRules::succeeds_once(&part.run.job) {
            stored.extend(part.select(&summary.list_whole()).iter());
            continue;
        }
        // A manifest can end before its node has delivered the logs.
        let gone = read_successes(sweep, part).await?.into_iter().filter(|(_, attempt)| {
            !matches!(attempt.output, OutputState::Complete | OutputState::Unreported)
        });
        stored.extend(part.indexes.difference(&gone.map(|(index, _)| index).collect()).iter());
    }
    Ok(survey.succeeded.difference(&stored.into_iter().collect()))
}

/// Finds the results of earlier runs whose image is not that of the last run. Unlike a command, the
/// rerun of a manifest gets the current version of its tag.
pub(super) async fn compare_images(
    sweep: &Sweep,
    survey: &Survey,
    changes: &mut Changes,
) -> Result<(), Failure> {
    let parts = survey.iter().map(|(part, _)| part).filter(|part| !part.indexes.is_empty());
    let parts = Vec::from_iter(parts);
    // A run without items has no pin, because no node has seen it.
    let tag = parts.first().and_then(|part| find_movable_tag(&part.run.job));
    let (Some(tag), [_, _, ..]) = (tag, &parts[..]) else { return Ok(()) };
    let mut latest = Vec::new();
    for part in parts {
        let is_latest = latest.is_empty();
        for (index, attempt) in read_successes(sweep, part).await? {
            let Some(image) = attempt.image.as_deref().map(strip_repository) else { continue };
            if latest.iter().any(|known| known == image) {
                continue;
            } else if is_latest {
                latest.push(image.to_owned());
            } else {
                let evidence = format!("{image} {latest:?}");
                changes.add(format!("the image {tag} has changed"), evidence, [index]);
            }
        }
    }
    Ok(())
}

/// Returns the successful attempt of each item of `part` that has one.
async fn read_successes(sweep: &Sweep, part: &SweepPart) -> Result<Vec<(u32, Attempt)>, Failure> {
    // Without indexes, all completions are in the row of item 0.
    let counts_pods = ItemRules::new(part.run.job.clone(), false).counts_pods;
    let mut rows_part = part.clone();
    if counts_pods && !part.indexes.is_empty() {
        rows_part.indexes = ItemIndexes::from_count(1);
    }
    let (client, history) = (sweep.reader.client.silence(), sweep.reader.history.as_ref());
    let mut rows = SweepRows::open(&client, history, &[rows_part], Patience::Brief).await?;
    let mut successes = Vec::new();
    for index in rows.list_indexes().iter() {
        let Some((job, row)) = rows.read(index).await?.pop() else { continue };
        let (indexes, own) = match counts_pods {
            true => (part.indexes.iter().collect(), job.source.rules.split_by_pod(row.attempts)),
            false => (vec![index], vec![row]),
        };
        let own = own.iter().filter(|row| row.outcome == ItemOutcome::Succeeded);
        let attempts = own.filter_map(|row| Some(row.find_chosen()?.attempt.clone()));
        successes.extend(indexes.into_iter().zip(attempts));
    }
    rows.release().await;
    Ok(successes)
}
