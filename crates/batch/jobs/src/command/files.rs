//! Writes `--upload` and `--collect` into a Job (ADR 0061).

use std::path::Path;

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::files::{
    COLLECT_ANNOTATION, UPLOAD_ANNOTATION, UPLOAD_DIRECTORY_ANNOTATION, WORK_DIRECTORY,
    parse_patterns,
};
use piecework_client::untyped::Failure;
use piecework_snapshot::{
    Patterns,
    relocation::{self, Relocation},
};
use serde_json::json;

use super::spec::CommandSpec;
use crate::object::{
    access::{
        find_annotation, find_variable, main_container, main_container_mut, set_annotation,
        set_variable,
    },
    fields::{unescape, uses_work_directory},
};

/// Stands for a snapshot until it is uploaded. No blob has this digest, so the Job cannot run
/// without its files.
pub(crate) const PENDING_DIGEST: &str =
    "sha256:0000000000000000000000000000000000000000000000000000000000000000";

pub(super) fn apply(job: &mut Job, options: &CommandSpec) -> Result<(), Failure> {
    if options.shared_dir && !options.host {
        return Err(Failure::usage("--shared-dir needs --host; with --image, use --mount"));
    }
    if let Some(directory) = &options.upload {
        request_upload(job, directory)?;
    } else if options.no_collect {
        return Err(Failure::usage("--no-collect needs --upload; remove it"));
    } else if options.host && !options.collect.is_empty() {
        return Err(Failure::usage(
            "--collect with --host needs --upload; without either, items write directly to the \
             current directory",
        ));
    }
    if !options.collect.is_empty() || options.no_collect {
        let reject = |reason: String| Failure::usage(format!("--collect: {reason}"));
        let patterns = json!(options.collect).to_string();
        parse_patterns(&patterns).map_err(|error| reject(error.to_string()))?;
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

/// Makes each item start with the output directories that exist in `directory`. For `--collect
/// 'out/*'` that is `out`, which an upload may leave out. Blocks.
pub fn mirror_output_directories(job: &mut Job, directory: &Path) {
    let Some(patterns) = read_patterns(job) else { return };
    let parents = patterns.list_parents();
    let paths = parents.iter().flat_map(|parent| parent.ancestors());
    let existing = paths.filter(|path| *path != Path::new("") && directory.join(path).is_dir());
    let directories = existing.map(Path::to_owned).collect();
    write_relocation(job, &Relocation { directories, ..read_relocation(job) });
}

pub(crate) fn read_patterns(job: &Job) -> Option<Patterns> {
    Patterns::new(&parse_patterns(find_annotation(job, COLLECT_ANNOTATION)?).ok()?).ok()
}

pub(crate) fn read_relocation(job: &Job) -> Relocation {
    find_variable(main_container(job), relocation::VARIABLE)
        .and_then(|variable| serde_json::from_str(&unescape(variable.value.as_ref()?)?).ok())
        .unwrap_or_default()
}

pub(crate) fn write_relocation(job: &mut Job, new: &Relocation) {
    if *new != read_relocation(job) {
        set_variable(job, relocation::VARIABLE, Some(json!(new).to_string()));
    }
}
