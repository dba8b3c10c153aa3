//! Writes `--upload` and `--collect` into a Job (ADR 0061).

use std::path::Path;

use k8s_openapi::api::batch::v1::Job;
use piecework_api::files::{
    COLLECT_ANNOTATION, UPLOAD_ANNOTATION, UPLOAD_DIRECTORY_ANNOTATION, WORK_DIRECTORY,
    parse_patterns,
};
use piecework_client::untyped::Failure;
use piecework_snapshot::Patterns;
use serde_json::json;

use super::spec::CommandSpec;
use crate::{
    access::{main_container_mut, set_annotation},
    fields::uses_work_directory,
};

/// Stands for a snapshot until it is uploaded. No blob has this digest, so the Job cannot run
/// without its files.
pub(crate) const PENDING_DIGEST: &str =
    "sha256:0000000000000000000000000000000000000000000000000000000000000000";

pub(super) fn apply(job: &mut Job, options: &CommandSpec) -> Result<(), Failure> {
    if let Some(directory) = &options.upload {
        request_upload(job, directory)?;
    } else if options.host && !options.collect.is_empty() {
        return Err(Failure::usage(
            "--collect with --host needs --upload; without either, items write directly to the \
             current directory",
        ));
    }
    if !options.collect.is_empty() {
        let reject = |reason: String| Failure::usage(format!("--collect: {reason}"));
        let patterns = json!(options.collect).to_string();
        parse_patterns(&patterns).map_err(reject)?;
        Patterns::new(&options.collect).map_err(|error| reject(error.to_string()))?;
        set_annotation(job, COLLECT_ANNOTATION, patterns);
    }
    if uses_work_directory(job) {
        // The node chooses the directory of a host process.
        main_container_mut(job).working_dir = (!options.host).then(|| WORK_DIRECTORY.into());
    }
    Ok(())
}

/// Makes the Job use a snapshot of `directory` that has yet to be uploaded.
///
/// # Errors
///
/// Fails if the path is not UTF-8.
pub fn request_upload(job: &mut Job, directory: &Path) -> Result<(), Failure> {
    let path = directory.to_str().ok_or_else(|| {
        Failure::usage(format!("--upload needs a UTF-8 path; rename {}", directory.display()))
    })?;
    set_annotation(job, UPLOAD_DIRECTORY_ANNOTATION, path);
    set_annotation(job, UPLOAD_ANNOTATION, PENDING_DIGEST);
    Ok(())
}
