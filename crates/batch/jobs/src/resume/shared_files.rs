//! Notices the stale results that `--resume` cannot see when it compares the files at its start.
//!
//! The user can edit a file that all items name, such as their script, during the run. And a rerun
//! of only some items keeps the other results, whatever has happened to their files.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
};

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_batch_api::items::ItemIndexes;
use piecework_client::untyped::{ApiClient, Failure};
use piecework_explain::text::count;
use piecework_snapshot::named_files::{FileState, Role};

use super::{
    context::Context,
    files::{self, Naming},
};
use crate::{
    caller::Caller,
    sweep::{ItemList, Sweep},
};

/// The existing files that all items of a command name, and to which it redirects no output.
#[derive(Debug, Clone, Default)]
pub struct SharedFiles {
    named: HashMap<PathBuf, Naming>,
    /// Each file as it was when it was found.
    states: Vec<(PathBuf, FileState)>,
}

impl SharedFiles {
    /// Selects them from all paths that the items name. Blocks.
    pub(super) fn select(mut named: HashMap<PathBuf, Naming>) -> Self {
        named.retain(|path, naming| naming.is_named_by_all && may_be_input(path, naming));
        let read = |path: &PathBuf| (path.clone(), FileState::read(path, FileState::Missing));
        Self { states: named.keys().map(read).collect(), named }
    }

    /// Checks, after the run `uid` has ended, that no file was edited in the meantime.
    ///
    /// # Errors
    ///
    /// Fails if results may be stale, or if the records cannot be read.
    pub async fn ensure_unedited(
        &self,
        client: &ApiClient,
        namespace: &str,
        uid: &str,
    ) -> Result<(), Failure> {
        let is_same = |(path, state): &(PathBuf, FileState)| {
            FileState::read(path, *state).fingerprint() == state.fingerprint()
        };
        if self.states.iter().all(is_same) {
            return Ok(());
        }
        // Only the records tell the user's edits from what the items have written.
        let sweep = Sweep::find(&client.silence(), namespace, uid).await?;
        let Some(stale) = describe_stale(&sweep, &self.named, &ItemIndexes::default()).await?
        else {
            return Ok(());
        };
        Err(Failure::usage(format!(
            "job/{} has ended, but {stale}\nRepeat the command with --stale rerun to run \
             those items again, or with --stale keep to accept their results.",
            sweep.name()
        )))
    }
}

/// Returns whether `path` is an existing file to which the command redirects no output. Blocks.
fn may_be_input(path: &Path, naming: &Naming) -> bool {
    naming.role == Role::Unknown && path.is_file()
}

/// Counts the successes outside `replaced` that a file in `named` makes stale, and lists the
/// changes.
async fn describe_stale(
    sweep: &Sweep,
    named: &HashMap<PathBuf, Naming>,
    replaced: &ItemIndexes,
) -> Result<Option<String>, Failure> {
    let mut job = sweep.newest.job.clone();
    let accepted = Context::from_job(&job).unwrap_or_default().accepted;
    let mut items = sweep.read_list(&sweep.newest).await?;
    let survey = sweep.survey(&mut job, &mut items, true).await?;
    let kept = survey.succeeded.difference(replaced);
    let mut changes = files::compare_only(&survey, &kept, named);
    changes.accept(Some(&accepted));
    let stale = changes.list_items().len();
    let results = count(kept.len().into(), "result");
    Ok((stale > 0).then(|| format!("{stale} of {results} may be stale:{}", changes.describe())))
}

/// Warns if a rerun keeps results that come from another version of an input file. `job` has all
/// `items`, whose lines are in `inputs`, and the rerun repeats the successes among `replaced`.
///
/// # Errors
///
/// Fails if the records cannot be read.
pub(crate) async fn warn_about_kept_results(
    sweep: &Sweep,
    job: &Job,
    items: &ItemList,
    inputs: &[ConfigMap],
    replaced: &ItemIndexes,
    caller: &Caller,
) -> Result<(), Failure> {
    if Context::from_job(&sweep.newest.job).is_none() {
        return Ok(());
    }
    let mut named = files::list_named(job, items, inputs, Some(caller))?;
    named.retain(|path, naming| may_be_input(path, naming));
    if !named.is_empty()
        && let Some(stale) = describe_stale(sweep, &named, replaced).await?
    {
        sweep.reader.client.warn(&format!(
            "{stale}\nThis rerun keeps them. One without --failed or --index replaces them."
        ));
    }
    Ok(())
}
