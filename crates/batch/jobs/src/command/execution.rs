//! Writes a Job's items and [`ExecutionSpec`] into its manifest.

use std::time::Duration;

use k8s_openapi::api::{
    batch::v1::{Job, JobSpec},
    core::v1::{Container, EnvVar},
};
use piecework_api::{
    quantity::Quantity,
    validation::{MANY_COMPLETIONS, MANY_COMPLETIONS_LIMIT},
};
use piecework_batch_api::{
    attempts::is_command,
    backoff_curve::{BASE_ANNOTATION, CAP_ANNOTATION},
    extensions::{
        OOM_MEMORY_CAP_ANNOTATION, OOM_MEMORY_FACTOR_ANNOTATION,
        TIMEOUT_EXCLUDES_STARTUP_ANNOTATION,
    },
    items::{
        INDEXES_ANNOTATION, ItemIndexes,
        batch::{BATCH_ANNOTATION, BatchSize},
    },
};
use piecework_client::untyped::Failure;

use super::{
    passed_variables, script,
    spec::{Batching, CommandSpec, ExecutionSpec},
    threads,
};
use crate::object::{
    access::{
        find_annotation, find_limit, job_spec, job_spec_mut, main_container, main_container_mut,
        pod_spec, pod_spec_mut, remove_annotations, set_annotation, set_resource,
    },
    fields::{escape, find_inputs},
};

/// The first and the longest retry delay of a command Job.
const BACKOFF: [(&str, &str); 2] = [(BASE_ANNOTATION, "1s"), (CAP_ANNOTATION, "30s")];

/// Makes an Indexed Job run exactly `items`. If they are 0 to N-1, `spec.completions` is enough.
/// Otherwise an annotation lists them.
pub fn set_items(job: &mut Job, items: &ItemIndexes) -> Result<(), Failure> {
    let count = i64::from(items.len());
    let spec = job_spec_mut(job);
    spec.completions = Some(narrow("the number of items", count)?);
    let is_large = count > MANY_COMPLETIONS && spec.backoff_limit_per_index.is_some();
    let required = is_large.then_some(MANY_COMPLETIONS_LIMIT);
    if let Some(limit) = spec.max_failed_indexes.map(i64::from).or(required) {
        spec.max_failed_indexes = Some(narrow("maxFailedIndexes", limit.min(count))?);
    }
    if items.is_empty() {
        remove_annotations(job, &[INDEXES_ANNOTATION]);
    } else if items.last() != items.len().checked_sub(1)
        || find_annotation(job, INDEXES_ANNOTATION).is_some()
        || find_inputs(job).is_some_and(|inputs| inputs.line_count() != items.len())
    {
        set_annotation(job, INDEXES_ANNOTATION, items.to_compact_string());
    }
    Ok(())
}

/// Converts a number to the type of its API field.
fn narrow<T>(name: &str, number: impl TryInto<T>) -> Result<T, Failure> {
    number.try_into().map_err(|_| Failure::usage(format!("{name} is too large")))
}

/// Applies the options that are set. Resources and variables go to every main container.
/// `--gpus` depends on the nodes, so it is left to `JobPlan::request_gpus`. Until the
/// submission knows the nodes, `--cpus all` stands for `caller_cpus`.
///
/// # Errors
///
/// Fails if `--batch` or `--max-fails` has no items, or `--max-memory` no memory limit below it to
/// start from.
pub fn apply(job: &mut Job, options: &ExecutionSpec, caller_cpus: u32) -> Result<(), Failure> {
    apply_batching(job, options)?;
    let spec = job_spec_mut(job);
    if let Some(parallelism) = options.parallelism {
        let completions = spec.completions.map_or(i64::MAX, i64::from);
        spec.parallelism = Some(narrow("--parallelism", completions.min(parallelism.into()))?);
    }
    if let Some(retries) = options.retries {
        match &mut spec.backoff_limit_per_index {
            Some(limit) => *limit = retries.into(),
            None => spec.backoff_limit = Some(retries.into()),
        }
    }
    if let Some(count) = options.max_fails {
        set_max_fails(spec, count)?;
    }
    if let Some(timeout) = options.timeout {
        set_timeout(job, timeout)?;
    }
    let pod = pod_spec_mut(job);
    if let Some(period) = options.grace_period {
        pod.termination_grace_period_seconds = Some(narrow("--grace-period", period.as_secs())?);
    }
    for container in &mut pod.containers {
        apply_to_container(container, options, caller_cpus);
    }
    if is_command(&job.metadata) {
        threads::update_defaults(main_container_mut(job), |_| false);
    }
    if is_command(&job.metadata) && (options.retries > Some(0) || options.max_memory.is_some()) {
        for (annotation, delay) in BACKOFF {
            set_annotation(job, annotation, delay);
        }
    }
    script::check_variables(main_container(job))?;
    apply_memory_cap(job, options)
}

/// Limits how long each item of a new Job may run.
pub fn set_timeout(job: &mut Job, timeout: Duration) -> Result<(), Failure> {
    pod_spec_mut(job).active_deadline_seconds = Some(narrow("--timeout", timeout.as_secs())?);
    set_annotation(job, TIMEOUT_EXCLUDES_STARTUP_ANNOTATION, "true");
    Ok(())
}

fn apply_batching(job: &mut Job, options: &ExecutionSpec) -> Result<(), Failure> {
    let Some(batching) = options.batch else {
        // `--max-memory` raises the limit of a whole Pod, so each item needs its own Pod.
        if options.max_memory.is_some() {
            remove_annotations(job, &[BATCH_ANNOTATION]);
        }
        return Ok(());
    };
    remove_annotations(job, &[BATCH_ANNOTATION]);
    let Batching::On(size) = batching else { return Ok(()) };
    if job_spec(job).completion_mode.as_deref() != Some("Indexed") {
        return Err(Failure::usage(
            "--batch needs items; use it with --each-line, --array or an Indexed Job",
        ));
    }
    if options.max_memory.is_some() {
        return Err(Failure::usage("--max-memory needs a Pod for each item; remove --batch"));
    }
    set_annotation(job, BATCH_ANNOTATION, size.to_string());
    Ok(())
}

/// Runs the items of a host command in batches by default. Unlike items in a container, they cannot
/// tell that they use the same Pod (ADR 0072).
pub(super) fn apply_default_batches(job: &mut Job, options: &CommandSpec) {
    let ExecutionSpec { batch, max_memory, .. } = &options.execution;
    let has_items = options.gang.is_none() && job_spec(job).completions > Some(1);
    let is_automatic = matches!(batch, None | Some(Batching::On(BatchSize::Auto)));
    if options.host && has_items && is_automatic && max_memory.is_none() {
        set_annotation(job, BATCH_ANNOTATION, BatchSize::Auto.to_string());
    }
}

fn set_max_fails(spec: &mut JobSpec, count: u32) -> Result<(), Failure> {
    if spec.backoff_limit_per_index.is_none() {
        return Err(Failure::usage(
            "--max-fails needs items that fail separately; use it with --each, --each-line, \
             --each-row, --array or a manifest with backoffLimitPerIndex",
        ));
    }
    let items = i64::from(spec.completions.unwrap_or(0));
    let count = i64::from(count);
    if items > MANY_COMPLETIONS && count > MANY_COMPLETIONS_LIMIT {
        return Err(Failure::usage(format!(
            "--max-fails can be at most {MANY_COMPLETIONS_LIMIT} with more than \
             {MANY_COMPLETIONS} items"
        )));
    }
    // The field is the number of failures that the Job survives.
    spec.max_failed_indexes = Some(narrow("--max-fails", items.min(count - 1))?);
    Ok(())
}

fn apply_to_container(container: &mut Container, options: &ExecutionSpec, caller_cpus: u32) {
    if let Some(cpus) = &options.cpus {
        cpus.apply(container, caller_cpus);
    }
    if let Some(size) = &options.memory {
        set_resource(container, "memory", size);
    }
    let literal = options.env.iter().map(|(name, value)| EnvVar {
        name: name.clone(),
        value: Some(escape(value)),
        value_from: None,
    });
    let passed = options.passed_env.iter().map(|name| passed_variables::build_reference(name));
    for variable in literal.chain(passed) {
        replace_variable(container, variable);
    }
}

/// Adds a variable. An existing one keeps its place, because later variables can refer to it.
pub(super) fn replace_variable(container: &mut Container, variable: EnvVar) {
    let variables = container.env.get_or_insert_default();
    match variables.iter_mut().rfind(|other| other.name == variable.name) {
        Some(existing) => *existing = variable,
        None => variables.push(variable),
    }
}

fn apply_memory_cap(job: &mut Job, options: &ExecutionSpec) -> Result<(), Failure> {
    let parse = |text: Option<&str>| Quantity::parse(text?).ok();
    let limit =
        pod_spec(job).containers.iter().filter_map(|each| parse(find_limit(each, "memory"))).min();
    if let Some(cap) = &options.max_memory {
        if limit.is_none() || limit > Quantity::parse(cap).ok() {
            return Err(Failure::usage(format!(
                "--max-memory {cap} needs a smaller size to start from; set one with --memory"
            )));
        }
        set_annotation(job, OOM_MEMORY_CAP_ANNOTATION, cap);
    } else if options.memory.is_some()
        && limit > parse(find_annotation(job, OOM_MEMORY_CAP_ANNOTATION))
    {
        let outgrown = [OOM_MEMORY_CAP_ANNOTATION, OOM_MEMORY_FACTOR_ANNOTATION];
        remove_annotations(job, &outgrown);
    }
    Ok(())
}
