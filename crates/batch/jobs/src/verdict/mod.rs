//! Says whether the results of a sweep are whole and current (ADR 0073).
//!
//! Only what is stored counts, so every directory and host gets the same answer, and a later edit
//! changes nothing. [`resume`](crate::resume) has checked the results that a new run keeps, so what
//! remains to be found is what has changed since.

mod advice;
mod attempts;
pub(crate) mod changes;
pub(crate) mod context;
mod dependencies;
pub(crate) mod files;
pub(crate) mod manifests;
pub(crate) mod version;

use futures::future::BoxFuture;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::{history::JobOutcome, items::ItemIndexes};
use piecework_client::untyped::{ApiClient, Failure, Silent};
use piecework_explain::text::count;
use serde::{Serialize, Serializer};

pub(crate) use self::dependencies::Visited;
use self::{changes::Changes, context::Context};
pub use self::{
    context::record,
    manifests::{ManifestSource, record_settings},
};
use crate::{
    results::output::missing::suggest_rerun,
    sweep::{ItemList, Survey, Sweep},
};

/// What is wrong with the successes of a sweep. [`Sweep::status`] tells of its other items.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// The successes whose output is gone.
    #[serde(serialize_with = "serialize_indexes")]
    pub lost: ItemIndexes,
    /// Those that come from another version than the last one, or from a stale dependency.
    #[serde(serialize_with = "serialize_indexes")]
    pub stale: ItemIndexes,
    /// Why they are stale, such as `fit.py has changed (2 items)`. Safe to print.
    pub reasons: Vec<String>,
    /// The commands that run the stale items again, and that accept them.
    pub commands: Vec<String>,
    #[serde(skip)]
    loss: Option<String>,
    #[serde(skip)]
    doubt: Option<String>,
}

fn serialize_indexes<S: Serializer>(items: &ItemIndexes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(items)
}

impl Verdict {
    /// Returns what is wrong and what to do, or `None` if all results are whole and current.
    pub fn describe(&self) -> Option<String> {
        let texts = Vec::from_iter(self.loss.iter().chain(&self.doubt).map(String::as_str));
        (!texts.is_empty()).then(|| texts.join("\n"))
    }

    /// For a command that does not read the output itself.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Incomplete`] if a result is gone.
    pub fn ensure_whole(&self) -> Result<(), Failure> {
        self.loss.clone().map_or(Ok(()), |text| Err(Failure::Incomplete(text)))
    }

    /// # Errors
    ///
    /// Returns [`Failure::Usage`], whose exit code is 2, if a result is stale.
    pub fn ensure_current(&self) -> Result<(), Failure> {
        self.doubt.clone().map_or(Ok(()), |text| Err(Failure::Usage(text)))
    }
}

/// Judges the successes of a sweep, which need not have ended. This reads all their records.
///
/// # Errors
///
/// Fails if a record that exists cannot be read.
pub async fn judge(sweep: &Sweep) -> Result<Verdict, Failure> {
    let (client, job) = (&sweep.reader.client, &sweep.newest.job);
    let mut visited = Visited::default();
    let (survey, changes) = match find_changes(sweep, &mut visited).await {
        // Nothing is known to a user who may only watch Jobs.
        Err(failure) if failure.code() == 403 => return Ok(Verdict::default()),
        found => found?,
    };
    let mut verdict = Verdict {
        lost: attempts::list_lost(sweep, &survey).await?,
        stale: changes.list_items(),
        reasons: changes.list_reasons(),
        ..Verdict::default()
    };
    let name = sweep.name();
    verdict.loss = (!verdict.lost.is_empty()).then(|| {
        format!(
            "the output of job/{name} is incomplete: the history lacks that of {}\nTo compute it \
             again: {}",
            count(verdict.lost.len().into(), "successful item"),
            suggest_rerun(client, job, &verdict.lost)
        )
    });
    if !verdict.stale.is_empty() {
        let mut text = format!(
            "in job/{name}, {} of {} may be stale:{}",
            verdict.stale.len(),
            count(survey.succeeded.len().into(), "result"),
            changes.describe()
        );
        for (purpose, command) in advice::advise(sweep, &changes, &visited).await {
            text += &format!("\nTo {purpose}: {command}");
            verdict.commands.push(command);
        }
        verdict.doubt = Some(text);
    }
    Ok(verdict)
}

/// Like [`judge`], for a sweep as of one of its Jobs. Nothing is known of one that has
/// neither an object nor a record.
///
/// # Errors
///
/// See [`judge`].
pub async fn judge_job(client: &ApiClient, job: &Job) -> Result<Verdict, Failure> {
    let [namespace, uid] = [job.namespace(), job.uid()].map(Option::unwrap_or_default);
    let mut sweep = match Sweep::find(&client.silence(), &namespace, &uid).await {
        Err(failure) if matches!(failure.code(), 403 | 404) => return Ok(Verdict::default()),
        sweep => sweep?,
    };
    if sweep.newest.uid() != uid {
        sweep.newest = sweep.reader.get(&uid).await?;
    }
    Box::pin(judge(&sweep)).await
}

/// Tells a personal server whether `wait` would find nothing wrong with a complete command and its
/// reruns, so that it can leave the store. A rerun stays beside the failure that it has repaired.
pub fn check_retirement(client: kube::Client, job: Job) -> BoxFuture<'static, bool> {
    Box::pin(async move {
        let [namespace, uid] = [job.namespace(), job.uid()].map(Option::unwrap_or_default);
        let client = ApiClient::new(client, Silent);
        let check = async {
            let sweep = Sweep::find(&client, &namespace, &uid).await?.advance().await?;
            let runs = sweep.list_existing().await?;
            let are_complete = runs.iter().all(|run| run.outcome == JobOutcome::Complete);
            Ok::<_, Failure>(are_complete && judge(&sweep).await?.describe().is_none())
        };
        check.await.unwrap_or(false)
    })
}

/// Returns the changes that affect a success, and that the user has not accepted.
async fn find_changes(sweep: &Sweep, visited: &mut Visited) -> Result<(Survey, Changes), Failure> {
    let job = &sweep.newest.job;
    let context = Context::from_job(job).unwrap_or_default();
    let mut items = ItemList::from_run(&sweep.newest);
    let mut survey = sweep.survey_records(job, &mut items, true).await?;
    survey.number_completions(job);
    let mut changes = compare_runs(sweep, &survey, &items, &context, visited).await?;
    changes.accept(Some(&context.accepted));
    changes.retain(&survey.succeeded);
    files::compare_records(sweep, &survey, &survey.succeeded, &mut changes);
    Ok((survey, changes))
}

/// Compares the images of the runs in `survey`, and the Jobs that they have waited for. `items` and
/// `context` are those of the newest run, or of the one that is being planned.
///
/// Both get the same changes, so that what a plan accepts stays accepted.
pub(crate) async fn compare_runs(
    sweep: &Sweep,
    survey: &Survey,
    items: &ItemList,
    context: &Context,
    visited: &mut Visited,
) -> Result<Changes, Failure> {
    let mut changes = Changes::default();
    let outdated = Context::from_job(&sweep.newest.job).unwrap_or_default().outdated;
    for (part, _) in survey.iter().filter(|(part, _)| outdated.contains_key(part.run.uid())) {
        let description = "an earlier rerun has changed the upload or the image".into();
        changes.add(description, part.run.uid().into(), part.indexes.iter());
    }
    attempts::compare_images(sweep, survey, &mut changes).await?;
    dependencies::compare(sweep, survey, items, context, visited, &mut changes).await?;
    Ok(changes)
}
