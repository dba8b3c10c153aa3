//! Writes a Job's items and [`ExecutionSpec`] into its manifest.

use piecework_api::{
    backoff_curve::{BASE_ANNOTATION, CAP_ANNOTATION},
    extensions::{
        OOM_MEMORY_CAP_ANNOTATION, OOM_MEMORY_FACTOR_ANNOTATION,
        TIMEOUT_EXCLUDES_STARTUP_ANNOTATION,
    },
    items::{INDEXES_ANNOTATION, ItemIndexes, batch::BATCH_ANNOTATION},
    quantity::Quantity,
    validation::{MANY_COMPLETIONS, MANY_COMPLETIONS_LIMIT},
};
use piecework_client::untyped::Failure;
use serde_json::{Value, json};

use super::{spec::ExecutionSpec, threads};
use crate::fields::{escape, is_command_job, main_container_mut, push, remove_fields};

/// The first and the longest retry delay of a command Job.
const BACKOFF: [(&str, &str); 2] = [(BASE_ANNOTATION, "1s"), (CAP_ANNOTATION, "30s")];

/// Makes an Indexed Job run exactly `items`. A range from 0 needs no extension.
pub fn set_items(job: &mut Value, items: &ItemIndexes) {
    let count = i64::from(items.len());
    let spec = &mut job["spec"];
    spec["completions"] = count.into();
    let is_large = count > MANY_COMPLETIONS && spec["backoffLimitPerIndex"].is_number();
    let required = is_large.then_some(MANY_COMPLETIONS_LIMIT);
    if let Some(limit) = spec["maxFailedIndexes"].as_i64().or(required) {
        spec["maxFailedIndexes"] = limit.min(count).into();
    }
    if items.last() != items.len().checked_sub(1)
        || job["metadata"]["annotations"][INDEXES_ANNOTATION].is_string()
    {
        job["metadata"]["annotations"][INDEXES_ANNOTATION] = items.to_string().into();
    }
}

/// Applies the options that are set. Resources and variables go to every main container.
/// `--gpus` depends on the nodes, so it is left to `Workload::request_gpus`.
///
/// # Errors
///
/// Fails if `--batch` has no items, or `--max-memory` no memory limit below it to start from.
pub fn apply(job: &mut Value, options: &ExecutionSpec) -> Result<(), Failure> {
    if let Some(size) = options.batch {
        if job["spec"]["completionMode"] != "Indexed" {
            return Err(Failure::usage(
                "--batch needs items; use it with --each-line, --array or an Indexed Job",
            ));
        }
        job["metadata"]["annotations"][BATCH_ANNOTATION] = size.to_string().into();
    } else if options.max_memory.is_some() {
        // Memory grows for a whole Pod, so each item of a rerun needs its own.
        remove_fields(job, "/metadata/annotations", &[BATCH_ANNOTATION]);
    }
    let spec = &mut job["spec"];
    if let Some(parallelism) = options.parallelism {
        let completions = spec["completions"].as_u64().unwrap_or(u64::MAX);
        spec["parallelism"] = completions.min(parallelism.into()).into();
        // A gang may not be larger than the parallelism. It shrinks only if fewer items are left.
        if let Some(count) = spec.pointer_mut("/scheduling/schedulingPolicy/gang/minCount")
            && count.as_u64() > Some(completions)
        {
            *count = completions.into();
        }
    }
    if let Some(retries) = options.retries {
        let is_per_index = spec["backoffLimitPerIndex"].is_number();
        spec[if is_per_index { "backoffLimitPerIndex" } else { "backoffLimit" }] = retries.into();
    }
    if let Some(timeout) = options.timeout {
        spec["template"]["spec"]["activeDeadlineSeconds"] = timeout.as_secs().into();
        job["metadata"]["annotations"][TIMEOUT_EXCLUDES_STARTUP_ANNOTATION] = "true".into();
    }
    let pod = &mut job["spec"]["template"]["spec"];
    if let Some(period) = options.grace_period {
        pod["terminationGracePeriodSeconds"] = period.as_secs().into();
    }
    for container in pod["containers"].as_array_mut().into_iter().flatten() {
        apply_to_container(container, options);
    }
    if is_command_job(job) {
        threads::update_defaults(main_container_mut(job), |_| false);
    }
    if is_command_job(job) && (options.retries > Some(0) || options.max_memory.is_some()) {
        for (annotation, delay) in BACKOFF {
            job["metadata"]["annotations"][annotation] = delay.into();
        }
    }
    apply_memory_cap(job, options)
}

fn apply_to_container(container: &mut Value, options: &ExecutionSpec) {
    for (resource, amount) in [("cpu", &options.cpus), ("memory", &options.memory)] {
        if let Some(amount) = amount {
            container["resources"]["requests"][resource] = json!(amount);
            container["resources"]["limits"][resource] = json!(amount);
        }
    }
    for (name, value) in &options.env {
        let variable = json!({"name": name, "value": escape(value)});
        let mut existing = container["env"].as_array_mut().into_iter().flatten();
        // Replace in place, because later variables can refer to it.
        match existing.rfind(|variable| variable["name"] == *name) {
            Some(existing) => *existing = variable,
            None => push(&mut container["env"], variable),
        }
    }
}

fn apply_memory_cap(job: &mut Value, options: &ExecutionSpec) -> Result<(), Failure> {
    let parse = |value: &Value| Quantity::parse(value.as_str()?).ok();
    let containers = job["spec"]["template"]["spec"]["containers"].as_array().into_iter().flatten();
    let limit = containers.filter_map(|each| parse(&each["resources"]["limits"]["memory"])).min();
    if let Some(cap) = &options.max_memory {
        if limit.is_none() || limit > Quantity::parse(cap).ok() {
            return Err(Failure::usage(format!(
                "--max-memory {cap} needs a smaller size to start from; set one with --memory"
            )));
        }
        job["metadata"]["annotations"][OOM_MEMORY_CAP_ANNOTATION] = json!(cap);
    } else if options.memory.is_some()
        && limit > parse(&job["metadata"]["annotations"][OOM_MEMORY_CAP_ANNOTATION])
    {
        let outgrown = [OOM_MEMORY_CAP_ANNOTATION, OOM_MEMORY_FACTOR_ANNOTATION];
        remove_fields(job, "/metadata/annotations", &outgrown);
    }
    Ok(())
}
