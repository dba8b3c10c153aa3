//! Compares the results that a new run would keep with what its own items will get.

use std::path::PathBuf;

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::items::ItemIndexes;
use piecework_client::{
    clock::{Clock, SystemClock},
    untyped::Failure,
};
use piecework_explain::text::count;

use super::{
    Resumption, commands,
    files::{LocalFiles, NamedFiles},
    uploads::{self, UploadUse},
    warn,
};
use crate::{
    command::spec::StalePolicy,
    history::content::open_retrying_store,
    submit::{image::CurrentImage, upload::Upload},
    sweep::{ItemList, Survey, Sweep},
    verdict::{self, Visited, changes::Changes, context::Context},
};

/// The results of a sweep, and the changes that have been found so far.
pub(super) struct Comparison<'a> {
    sweep: &'a Sweep,
    survey: &'a Survey,
    kept: &'a ItemIndexes,
    /// The paths that the items of the new Job name. `None` if this process cannot see their files.
    named: Option<&'a NamedFiles<'a>>,
    pub changes: Changes,
    /// Whether the user has typed a new command for some items, which decides about the others.
    pub accepts_command: bool,
}

impl<'a> Comparison<'a> {
    pub fn new(
        sweep: &'a Sweep,
        survey: &'a Survey,
        kept: &'a ItemIndexes,
        named: Option<&'a NamedFiles<'a>>,
    ) -> Self {
        Self { sweep, survey, kept, named, changes: Changes::default(), accepts_command: false }
    }

    /// Iterates over the Jobs that have run some of the kept items, with their share.
    fn divide(&self) -> impl Iterator<Item = (&'a Job, ItemIndexes)> + use<'a> {
        let Self { survey, kept, .. } = *self;
        let parts = survey.iter().map(|(part, _)| (&part.run.job, part.indexes.intersection(kept)));
        parts.filter(|(_, own)| !own.is_empty())
    }

    /// Compares the image that the items have run. See [`CurrentImage::compare`] for `job`.
    pub fn compare_image(&mut self, mut image: CurrentImage, job: &mut Job) {
        for (earlier, own) in self.divide() {
            if let Some((description, evidence)) = image.compare(earlier, job) {
                self.changes.add(description, evidence, own.iter());
            }
        }
    }

    /// Compares the files outside the upload with what the items have recorded. Blocks.
    fn compare_files(&mut self, files: &LocalFiles) -> Result<(), Failure> {
        let mut recorded = self.kept.clone();
        for (part, _) in self.survey.iter() {
            if Context::from_job(&part.run.job).is_none() {
                let own = part.indexes.intersection(self.kept);
                files.compare_times(&part.run, &own, &mut self.changes);
                recorded = recorded.difference(&own);
            }
        }
        let emptied = files.compare(self.survey, &recorded, &mut self.changes)?;
        warn(&self.sweep.reader.client, &emptied, |paths| {
            format!(
                "what finished items wrote to {paths} is gone, and they will not write it again"
            )
        });
        Ok(())
    }

    /// Compares the snapshots that the items have used with `upload`. `context` is the new Job's.
    async fn compare_upload(&mut self, upload: &Upload, context: &Context) -> Result<(), Failure> {
        let Self { sweep, survey, named, .. } = *self;
        let lists = context.lists.iter().map(PathBuf::from).collect();
        let upload = UploadUse { upload, named, lists, survey };
        let store = open_retrying_store(&sweep.reader.client, &sweep.reader.namespace).await?;
        for (earlier, own) in self.divide() {
            uploads::compare(&*store, &upload, earlier, &own, &mut self.changes).await?;
        }
        Ok(())
    }

    /// Compares all but the image with `job`, which is that of `run` as it will be submitted, and
    /// has all `items`. Records the user's decision in `run`, and returns the items to run again.
    ///
    /// # Errors
    ///
    /// Says that the user cannot `verb` the sweep if results are stale and `run` has no policy.
    pub async fn decide(
        mut self,
        job: &Job,
        items: &ItemList,
        run: &mut Resumption<'_>,
        verb: &str,
    ) -> Result<ItemIndexes, Failure> {
        let Self { sweep, survey, kept, named, .. } = self;
        let client = &sweep.reader.client;
        let earlier = Context::from_job(&sweep.newest.job).unwrap_or_default();
        let mut context = Context::from_job(job).unwrap_or_default();
        context.add_lists(run.sources);
        let mut typed = Changes::default();
        for (other, own) in self.divide() {
            for (description, evidence) in commands::compare(other, job) {
                let is_typed =
                    self.accepts_command && description.starts_with(commands::NEW_COMMAND);
                let changes = if is_typed { &mut typed } else { &mut self.changes };
                changes.add(description, evidence, own.iter());
            }
        }
        let earlier_results = typed.list_items().len();
        context.accepted.extend(typed.accept(None));
        let files = named.map(|named| LocalFiles::new(sweep, named, job));
        match &files {
            _ if kept.is_empty() => {}
            Some(files) => self.compare_files(files)?,
            None => verdict::files::compare_records(sweep, survey, kept, &mut self.changes),
        }
        if let Some(upload) = &run.upload {
            self.compare_upload(upload, &context).await?;
        }
        let mut changes = self.changes;
        let mut stored =
            verdict::compare_runs(sweep, survey, items, &context, &mut Visited::default()).await?;
        for found in [&mut changes, &mut stored] {
            context.accepted.extend(found.accept(Some(&earlier.accepted)));
            if run.policy == Some(StalePolicy::Keep) {
                context.accepted.extend(found.clone().accept(None));
            }
        }
        let has_decided = run.policy == Some(StalePolicy::Keep)
            || (files.is_some() && earlier.find_kept(sweep).is_some());
        context.kept = match has_decided {
            true => Some((sweep.newest.uid().into(), SystemClock.now())),
            false => earlier.kept,
        };
        if context != Context::default() {
            context.write(run.job);
        }

        stored.retain(kept);
        changes.merge(stored);
        let stale = changes.list_items();
        let amount = format!("{} of {}", stale.len(), count(kept.len().into(), "result"));
        let reasons = changes.describe();
        match run.policy {
            _ if stale.is_empty() && earlier_results > 0 => {
                let amount = count(earlier_results.into(), "result");
                client.inform(&format!("keeping {amount} of the earlier command"));
            }
            _ if stale.is_empty() => {}
            None => {
                return Err(Failure::usage(format!(
                    "cannot {verb} job/{}: {amount} may be stale:{reasons}\nAdd --stale rerun to run \
                     those items again, or --stale keep to accept their results.",
                    sweep.name()
                )));
            }
            Some(StalePolicy::Keep) => {
                client.report(&format!("keeping {amount} that may be stale:{reasons}"));
                return Ok(ItemIndexes::default());
            }
            Some(StalePolicy::Rerun) => {
                client.inform(&format!("replacing {amount}:{reasons}"));
                let logs = files.map(|files| files.list_appended(&stale)).unwrap_or_default();
                warn(client, &logs, |paths| {
                    format!("what those items appended to {paths} stays there")
                });
            }
        }
        Ok(stale)
    }
}
