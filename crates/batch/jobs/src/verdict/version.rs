//! A short name for what an item has run, by which a user can tell results apart.

use std::collections::HashMap;

use piecework_batch_api::{files::UPLOAD_ANNOTATION, history::Attempt};
use piecework_snapshot::named_files::{FileKind, Observation, Role};

use super::changes::compute_digest;
use crate::{
    command::spec::CommandSpec,
    object::access::{find_annotation, main_container},
    submit::image::strip_repository,
    sweep::SweepRun,
};

/// Computes versions, and remembers what all items of a run share, by its UID.
#[derive(Default)]
pub(crate) struct Versions(HashMap<String, u32>);

impl Versions {
    /// Returns a digest of the command, image, upload, scripts and settings of an attempt.
    pub fn describe(&mut self, run: &SweepRun, attempt: &Attempt) -> String {
        let shared = self.0.entry(run.uid().into()).or_insert_with(|| {
            let container = main_container(&run.job);
            let command = match CommandSpec::from_job(&run.job) {
                Ok(options) => format!("{:?}", (options.command, options.execution.env)),
                Err(_) => format!("{:?}", (&container.command, &container.args, &container.env)),
            };
            compute_digest(&format!("{command} {:?}", find_annotation(&run.job, UPLOAD_ANNOTATION)))
        });
        let sources = attempt.named_files.lines().filter_map(Observation::decode).filter(|file| {
            let is_source = FileKind::from_path(&file.path) != FileKind::Data;
            file.role == Role::Code
                || (is_source && file.role == Role::Unknown && file.before == file.after)
        });
        let files = Vec::from_iter(sources.map(|file| file.before.fingerprint()));
        let image = attempt.image.as_deref().map(strip_repository);
        format!("{:08x}", compute_digest(&format!("{shared} {image:?} {files:?}")))
    }
}
