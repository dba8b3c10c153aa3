//! Finds the results that a Job of `--after` has made stale.
//!
//! Between sweeps over the same values, an item depends only on its counterpart. Otherwise it
//! depends on all items of the other sweep.

use std::collections::HashMap;

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::{
    attempts::is_command,
    extensions::{DependencyKind, JobExtensions},
    items::ItemIndexes,
    sweep::find_original_uid,
};
use piecework_client::untyped::{ApiClient, Failure};
use serde::{Deserialize, Serialize};

use super::{
    advice::{Advice, advise},
    changes::{Changes, compute_digest},
    context::Context,
    find_changes,
};
use crate::{
    names::find_sweep,
    object::access::{job_spec, job_status},
    sweep::{ItemList, Survey, Sweep, SweepRun},
};

/// The dependencies that have been judged. This also ends a cycle, which reusing names can cause.
#[derive(Default)]
pub(crate) struct Visited {
    /// The stale items of each, with a digest of their changes, by the UID of its newest run.
    stale: HashMap<String, (ItemIndexes, u32)>,
    /// What to do about each stale one, by the description of the change that it causes.
    pub(super) advice: Vec<(String, Advice)>,
}

/// The state of a dependency when a run was submitted.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct DependencyState {
    /// The UID of its original Job.
    sweep: String,
    /// The UID and the number of its newest run.
    run: String,
    number: u32,
    /// A digest of its items.
    list: u32,
}

impl DependencyState {
    /// Returns `None` for a missing Job, which the submission reports.
    pub(super) async fn read(
        client: &ApiClient,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Self>, Failure> {
        let Some(sweep) = find(client, namespace, name).await? else { return Ok(None) };
        Ok(Some(Self {
            sweep: find_original_uid(&sweep.newest.job).into(),
            run: sweep.newest.uid().into(),
            number: sweep.newest.continuation.number,
            list: digest_list(&sweep.read_list(&sweep.newest).await?),
        }))
    }
}

fn digest_list(items: &ItemList) -> u32 {
    compute_digest(&format!("{} {:?}", items.indexes, items.lines))
}

/// Returns `None` if the sweep is gone, or if this user may not read it.
async fn find(
    client: &ApiClient,
    namespace: &str,
    reference: &str,
) -> Result<Option<Sweep>, Failure> {
    match find_sweep(&client.silence(), namespace, reference).await {
        Err(failure) if matches!(failure.code(), 403 | 404) => Ok(None),
        sweep => sweep?.advance().await.map(Some),
    }
}

/// Returns the sweep that `name` meant for `sweep`, or a later Job that has taken its place.
async fn find_current(
    sweep: &Sweep,
    name: &str,
    state: Option<&DependencyState>,
) -> Result<Option<Sweep>, Failure> {
    let (client, namespace) = (&sweep.reader.client, &sweep.reader.namespace);
    let known = match state {
        Some(state) => find(client, namespace, &state.run).await?,
        None => None,
    };
    let directory = known.as_ref().map_or(&sweep.newest, |known| &known.newest).directory();
    let mut namesakes = sweep.list_namesakes(name).await?.into_iter();
    let own = find_original_uid(&sweep.newest.job);
    match namesakes.find(|it| it.directory.as_deref() == directory && it.metadata.uid != own) {
        Some(last) => find(client, namespace, &last.metadata.uid).await,
        None => Ok(known),
    }
}

/// Adds the items in `survey` for which a dependency has changed, or is stale itself.
pub(super) async fn compare(
    sweep: &Sweep,
    survey: &Survey,
    items: &ItemList,
    context: &Context,
    visited: &mut Visited,
    changes: &mut Changes,
) -> Result<(), Failure> {
    let job = &sweep.newest.job;
    // The runs of a schedule are copies of one Job, which says nothing about their time.
    if !is_command(&job.metadata) || !job.owner_references().is_empty() {
        return Ok(());
    }
    let mut names = Vec::from_iter(context.after.keys().cloned());
    if names.is_empty() {
        // Earlier releases have not recorded the states.
        names = list_names(job);
    }
    for name in names {
        let Some(other) = find_current(sweep, &name, context.after.get(&name)).await? else {
            continue;
        };
        let theirs = other.read_list(&other.newest).await?;
        let mut own = items.clone();
        if own.lines.is_empty() {
            own.lines = sweep.reader.read_lines(&sweep.newest).await?;
        }
        let pairs = pair_all(&own, &theirs);
        let select = |among: &ItemIndexes, affected: &ItemIndexes| match &pairs {
            _ if affected.is_empty() => Vec::new(),
            Some(pairs) => among
                .iter()
                .filter(|own| pairs.get(own).is_none_or(|it| affected.contains(*it)))
                .collect(),
            None => Vec::from_iter(among.iter()),
        };

        let (_, mut sources) = other.read_parts().await?;
        sources.retain(|source| job_spec(&source.run.job).completions != Some(0));
        let list = digest_list(&theirs);
        for (part, _) in survey.iter() {
            let seen = Context::from_job(&part.run.job).unwrap_or_default().after.remove(&name);
            let is_unseen = |run: &SweepRun| is_later(run, &part.run, seen.as_ref());
            let description = format!("job/{name} has changed");
            for source in sources.iter().filter(|source| is_unseen(&source.run)) {
                let affected = select(&part.indexes, &source.indexes);
                changes.add(description.clone(), source.run.uid().into(), affected);
            }
            let has_other_items = seen.as_ref().is_some_and(|seen| seen.list != list);
            if pairs.is_none() && has_other_items && is_unseen(&other.newest) {
                changes.add(description, list.to_string(), part.indexes.iter());
            }
        }

        let uid = other.newest.uid();
        let description = format!("job/{name} has stale results\ndecide about those first");
        if !visited.stale.contains_key(uid) {
            visited.stale.insert(uid.into(), Default::default());
            let (_, found) = Box::pin(find_changes(&other, visited)).await?;
            if !found.list_items().is_empty() {
                let advice = advise(&other, &found, visited).await;
                visited.advice.push((description.clone(), advice));
            }
            visited.stale.insert(uid.into(), (found.list_items(), found.compute_digest()));
        }
        let (stale, digest) = &visited.stale[uid];
        changes.add(description, digest.to_string(), select(&items.indexes, stale));
    }
    Ok(())
}

/// Returns the Jobs whose results `job` may use. What waits for a failure uses none.
pub(super) fn list_names(job: &Job) -> Vec<String> {
    let all = JobExtensions::from_job(job).dependencies.into_iter();
    all.filter(|each| each.kind != DependencyKind::Failure).map(|each| each.name).collect()
}

/// Returns whether `run` cannot have used the results of `source`, which is a run of a dependency.
fn is_later(source: &SweepRun, run: &SweepRun, seen: Option<&DependencyState>) -> bool {
    let started_at = job_status(&run.job).start_time.as_ref().map(|time| time.0);
    let was_in_time = source.finished_at.is_some_and(|end| Some(end) < started_at);
    let is_new = match seen {
        Some(seen) => {
            seen.sweep != find_original_uid(&source.job) || source.continuation.number > seen.number
        }
        None => source.job.creation_timestamp() > run.job.creation_timestamp(),
    };
    is_new && !was_in_time
}

/// Returns the index in `theirs` for each index of `own`, if both have the same values.
fn pair_all(own: &ItemList, theirs: &ItemList) -> Option<HashMap<u32, u32>> {
    let pairs: HashMap<_, _> = match own.lines.is_empty() && theirs.lines.is_empty() {
        true => own.indexes.intersection(&theirs.indexes).iter().map(|it| (it, it)).collect(),
        false => own.pair_with(theirs).into_iter().collect(),
    };
    [own, theirs].iter().all(|list| list.indexes.len() as usize == pairs.len()).then_some(pairs)
}

#[cfg(test)]
mod tests {
    use piecework_batch_api::items::Parameters;

    use super::*;

    fn list(values: &str) -> ItemList {
        let lines = Vec::from_iter(values.split_whitespace().map(str::to_owned));
        let indexes = ItemIndexes::from_count(lines.len() as u32);
        ItemList { number: 0, indexes, parameters: Parameters::parse(r#"["a"]"#).unwrap(), lines }
    }

    fn array(indexes: &str) -> ItemList {
        ItemList { indexes: ItemIndexes::parse(indexes).unwrap(), ..list("") }
    }

    #[test]
    fn items_have_counterparts_only_among_the_same_values() {
        assert_eq!(pair_all(&list("a b"), &list("b a")), Some([(0, 1), (1, 0)].into()));
        assert_eq!(pair_all(&array("1-2"), &array("1-2")), Some([(1, 1), (2, 2)].into()));
        assert_eq!(pair_all(&list("a b"), &list("a b c")), None);
        assert_eq!(pair_all(&list("a a"), &list("a b")), None);
        assert_eq!(pair_all(&array("1-2"), &array("1-9")), None);
        assert_eq!(pair_all(&array("0-1"), &list("a b")), None);
    }
}
