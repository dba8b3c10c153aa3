//! Compares all that the results of a sweep depend on with what a new item would get.

use std::{collections::HashMap, path::PathBuf};

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{files::UPLOAD_DIRECTORY_ANNOTATION, items::ItemIndexes};
use piecework_client::untyped::Failure;

use super::{
    changes::Changes,
    context::{self, Context, Extent},
    files::{self, Naming},
    uploads::{self, UploadUse},
    warn,
};
use crate::{
    history::content::open_retrying_store,
    object::access::find_annotation,
    submit::{image::CurrentImage, upload::Upload},
    sweep::{Survey, Sweep},
};

/// The results of a sweep, and the changes that have been found so far.
pub(super) struct Comparison<'a> {
    pub sweep: &'a Sweep,
    pub survey: &'a Survey,
    /// The paths that the items of the new Job name.
    pub named: &'a HashMap<PathBuf, Naming>,
    pub changes: Changes,
}

impl Comparison<'_> {
    /// Iterates over the Jobs that have run some of `items`, with their share.
    fn divide<'a>(
        survey: &'a Survey,
        items: &'a ItemIndexes,
    ) -> impl Iterator<Item = (&'a Job, ItemIndexes)> {
        let parts =
            survey.iter().map(|(part, _)| (&part.run.job, part.indexes.intersection(items)));
        parts.filter(|(_, own)| !own.is_empty())
    }

    /// Compares the files outside the upload of `job` with what `items` have recorded. Blocks.
    pub fn compare_files(&mut self, job: &Job, items: &ItemIndexes) {
        let upload = find_annotation(job, UPLOAD_DIRECTORY_ANNOTATION).map(AsRef::as_ref);
        let mut recorded = items.clone();
        for (part, _) in self.survey.iter() {
            if Context::from_job(&part.run.job).is_none() {
                let own = part.indexes.intersection(items);
                files::compare_times(&part.run, &own, self.named, upload, &mut self.changes);
                recorded = recorded.difference(&own);
            }
        }
        let emptied = files::compare(self.survey, &recorded, self.named, upload, &mut self.changes);
        warn(&self.sweep.reader.client, &emptied, |paths| {
            format!(
                "what finished items wrote to {paths} is gone, and they will not write it again"
            )
        });
    }

    /// Compares the command of `job`, and what it uses of the shell, with those of `items`.
    pub fn compare_command(&mut self, job: &Job, items: &ItemIndexes) {
        for (earlier, own) in Self::divide(self.survey, items) {
            for (description, evidence) in context::compare(earlier, job) {
                self.changes.add(description, evidence, own.iter());
            }
        }
    }

    /// Compares the image that `items` have run. See [`CurrentImage::compare`] for `job`.
    pub fn compare_image(&mut self, mut image: CurrentImage, job: &mut Job, items: &ItemIndexes) {
        for (earlier, own) in Self::divide(self.survey, items) {
            if let Some((description, evidence)) = image.compare(earlier, job) {
                self.changes.add(description, evidence, own.iter());
            }
        }
    }

    /// Adds those of `items` that have no other change, but come from a run that is
    /// [outdated](Context::outdated) to at least `extent`.
    pub fn add_outdated(&mut self, context: &Context, extent: Extent, items: &ItemIndexes) {
        let others = items.difference(&self.changes.list_items());
        for (part, _) in self.survey.iter() {
            let uid = part.run.uid();
            if context.outdated.get(uid) >= Some(&extent) {
                let description = "an earlier rerun has changed the upload or the image".into();
                self.changes.add(
                    description,
                    uid.into(),
                    part.indexes.intersection(&others).iter(),
                );
            }
        }
    }

    /// Compares the snapshots that `items` have used with `upload`. `context` is the new Job's.
    pub async fn compare_upload(
        &mut self,
        upload: &Upload,
        context: &Context,
        items: &ItemIndexes,
    ) -> Result<(), Failure> {
        let Self { sweep, survey, named, .. } = *self;
        let lists = context.lists.iter().map(PathBuf::from);
        let upload = UploadUse { upload, named, lists: lists.collect(), survey };
        let store = open_retrying_store(&sweep.reader.client, &sweep.reader.namespace).await?;
        for (earlier, own) in Self::divide(survey, items) {
            uploads::compare(&*store, &upload, earlier, &own, &mut self.changes).await?;
        }
        Ok(())
    }
}
