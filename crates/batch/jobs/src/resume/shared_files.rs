//! Notices an edit during a run with `--resume` of a file that all items name, such as their script.

use std::{collections::HashMap, path::PathBuf};

use piecework_client::untyped::{ApiClient, Failure};
use piecework_explain::text::count;
use piecework_snapshot::named_files::{FileState, Role};

use super::{
    context::Context,
    files::{self, Naming},
};
use crate::sweep::Sweep;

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
        named.retain(|path, naming| {
            naming.is_named_by_all && naming.role == Role::Unknown && path.is_file()
        });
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
        let mut job = sweep.newest.job.clone();
        let accepted = Context::from_job(&job).unwrap_or_default().accepted;
        let mut items = sweep.read_list(&sweep.newest).await?;
        let survey = sweep.survey(&mut job, &mut items, true).await?;
        let mut changes = files::compare_only(&survey, &survey.succeeded, &self.named);
        changes.accept(Some(&accepted));
        let stale = changes.list_items().len();
        if stale == 0 {
            return Ok(());
        }
        Err(Failure::usage(format!(
            "job/{} has ended, but {stale} of {} may be stale:{}\nRepeat the command with --stale \
             rerun to run those items again, or with --stale keep to accept their results.",
            sweep.name(),
            count(survey.succeeded.len().into(), "result"),
            changes.describe()
        )))
    }
}
