//! `--gang`: an Indexed Job whose members find each other through variables and a headless Service.

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{EnvVar, Pod},
};
use kube::ResourceExt;
use piecework_api::pod::condition;
use piecework_batch_api::{attempts::is_command, items::COMPLETION_INDEX_ANNOTATION};
use piecework_client::untyped::Failure;
use serde_json::{Value, json};

use super::{
    sources::format_flags,
    spec::{Batching, CommandSpec, ExecutionSpec},
};
use crate::object::{
    access::{
        add_reference, find_variable, job_spec, job_spec_mut, main_container, main_container_mut,
        pod_spec, pod_spec_mut, select_field,
    },
    fields::{MANAGED_BY_LABEL, MANAGER, uses_host},
};

const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";
/// Holds the default of `MASTER_PORT`. The submission updates this variable instead of
/// `MASTER_PORT` itself, so that a value from `--env` stays.
pub(crate) const PORT_VARIABLE: &str = "PIECEWORK_GANG_PORT";
/// Holds the default of `PET_NPROC_PER_NODE`, for the same reason as [`PORT_VARIABLE`].
pub(super) const SLOTS_VARIABLE: &str = "PIECEWORK_GANG_SLOTS";

/// Returns whether the Job was built with `--gang`.
pub fn uses_gang(job: &Job) -> bool {
    is_command(&job.metadata) && find_variable(main_container(job), PORT_VARIABLE).is_some()
}

/// Explains what it means for a gang on Kubernetes if `pod` does not fit on any node. `cancel`
/// returns the command that stops the Job.
pub fn explain_unplaced_member(
    job: &Job,
    pod: &Pod,
    cancel: impl FnOnce() -> String,
) -> Option<String> {
    condition(pod, "PodScheduled").filter(|scheduled| scheduled.status == "False")?;
    (uses_gang(job) && job_spec(job).scheduling.is_none()).then(|| {
        format!(
            "the gang is incomplete, and members that have started hold their resources while they \
             wait; free some capacity, or `{}` and ask for less",
            cancel()
        )
    })
}

/// Rejects the options that contradict `--gang`, if that is set.
///
/// # Errors
///
/// Fails with the name of such an option.
pub(super) fn check_options(options: &CommandSpec) -> Result<(), Failure> {
    if options.gang.is_none() {
        return Ok(());
    }
    reject_any(&[
        (format_flags(&options.sources).as_str(), !options.sources.is_empty()),
        ("--interactive", options.interactive),
        ("--tty", options.tty),
    ])?;
    check_execution(&options.execution)
}

/// Rejects the options that treat members as separate items.
pub(super) fn check_execution(options: &ExecutionSpec) -> Result<(), Failure> {
    reject_any(&[
        ("--parallelism (-j)", options.parallelism.is_some()),
        ("--batch", matches!(options.batch, Some(Batching::On(_)))),
        ("--max-fails", options.max_fails.is_some()),
        ("--max-memory", options.max_memory.is_some()),
    ])
}

fn reject_any(flags: &[(&str, bool)]) -> Result<(), Failure> {
    let Some((flag, _)) = flags.iter().find(|(_, is_set)| *is_set) else { return Ok(()) };
    Err(Failure::usage(format!(
        "--gang cannot be combined with {flag}, because its members are identical and run \
         together; remove that option"
    )))
}

/// Makes a command Job run `size` members.
pub(super) fn apply(job: &mut Job, size: u16) -> Result<(), Failure> {
    let spec = job_spec_mut(job);
    spec.completion_mode = Some("Indexed".into());
    spec.completions = Some(size.into());
    schedule_together(job);
    let name = job.name_any();
    let is_host = uses_host(job);
    if !is_host {
        if name.contains('.') || !name.starts_with(|first: char| first.is_ascii_lowercase()) {
            return Err(Failure::usage(format!(
                "--gang cannot use {name:?} in host names; choose a --name that starts with a \
                 letter and has no dots"
            )));
        }
        pod_spec_mut(job).subdomain = Some(name);
    }
    add_variables(job, size, is_host);
    Ok(())
}

/// Makes the members start and restart together.
pub(super) fn schedule_together(job: &mut Job) {
    let scheduling = job_spec_mut(job).scheduling.get_or_insert_default();
    scheduling.scheduling_policy.get_or_insert_default().gang.get_or_insert_default();
    scheduling.disruption_mode.get_or_insert_default().all = serde_json::from_value(json!({})).ok();
}

fn add_variables(job: &mut Job, size: u16, is_host: bool) {
    let container = main_container_mut(job);
    for (name, field_path) in [
        ("PIECEWORK_GANG", format!("metadata.labels['{JOB_NAME_LABEL}']")),
        ("RANK", format!("metadata.annotations['{COMPLETION_INDEX_ANNOTATION}']")),
    ] {
        add_reference(container, name, select_field(field_path));
    }
    let format_host = |rank: u16| match is_host {
        true => "127.0.0.1".to_owned(),
        false => format!("$(PIECEWORK_GANG)-{rank}.$(PIECEWORK_GANG)"),
    };
    let hosts = Vec::from_iter((0..size).map(format_host)).join(",");
    let first = format_host(0);
    let size = size.to_string();
    let variables = [
        ("PIECEWORK_GANG_HOSTS", hosts.as_str()),
        (PORT_VARIABLE, "29500"),
        (SLOTS_VARIABLE, "1"),
        ("WORLD_SIZE", size.as_str()),
        ("NODE_RANK", "$(RANK)"),
        ("LOCAL_RANK", "0"),
        ("LOCAL_WORLD_SIZE", "1"),
        ("MASTER_ADDR", first.as_str()),
        ("MASTER_PORT", "$(PIECEWORK_GANG_PORT)"),
        // torchrun takes the default of each of its options from such a variable.
        ("PET_NNODES", size.as_str()),
        ("PET_NODE_RANK", "$(RANK)"),
        ("PET_NPROC_PER_NODE", "$(PIECEWORK_GANG_SLOTS)"),
        ("PET_MASTER_ADDR", "$(MASTER_ADDR)"),
        ("PET_MASTER_PORT", "$(MASTER_PORT)"),
    ];
    for (name, value) in variables {
        let variable = EnvVar { name: name.into(), value: Some(value.into()), value_from: None };
        container.env.get_or_insert_default().push(variable);
    }
}

/// Changes a variable of a gang. Other Jobs do not have it, and stay as they are.
pub(crate) fn update_variable(job: &mut Job, name: &str, value: u16) {
    let containers = pod_spec_mut(job).containers.iter_mut();
    let mut variables = containers.flat_map(|container| container.env.iter_mut().flatten());
    if let Some(variable) = variables.find(|variable| variable.name == name) {
        variable.value = Some(value.to_string());
    }
}

/// Returns the Service that gives the members their DNS names, if the Job needs one.
pub fn build_service(job: &Job) -> Option<Value> {
    let name = pod_spec(job).subdomain.as_ref().filter(|_| uses_gang(job))?;
    Some(json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name, "labels": {MANAGED_BY_LABEL: MANAGER}},
        "spec": {
            "clusterIP": "None",
            "publishNotReadyAddresses": true,
            "selector": {JOB_NAME_LABEL: job.name_any()},
        },
    }))
}

/// Gives the rerun of the Job `earlier` its own DNS names, or fails if it may rely on the old ones.
pub(super) fn rename_members(rerun: &mut Job, earlier: &str) -> Result<(), Failure> {
    let subdomain = pod_spec(rerun).subdomain.clone().unwrap_or_default();
    if subdomain.is_empty() || job_spec(rerun).completion_mode.as_deref() != Some("Indexed") {
        return Ok(());
    }
    let container = main_container(rerun);
    let values = container.env.iter().flatten().filter_map(|variable| variable.value.as_ref());
    let spells_out_name = (container.command.iter().flatten().chain(values))
        .flat_map(|text| text.split([' ', '/']))
        .filter_map(|word| word.split_once(&format!("{earlier}-")))
        .any(|(_, rest)| rest.contains(&format!(".{subdomain}")));
    let advice = if !uses_gang(rerun) {
        "delete the Job if it exists, and run its manifest again"
    } else if spells_out_name {
        "submit it again, with $MASTER_ADDR or $PIECEWORK_GANG_HOSTS in place of the names"
    } else {
        pod_spec_mut(rerun).subdomain = Some(rerun.name_any());
        return Ok(());
    };
    Err(Failure::usage(format!(
        "cannot rerun job/{earlier}: its Pods find each other through the Service {subdomain}, by \
         names such as {earlier}-0.{subdomain}, and a rerun has other names; {advice}"
    )))
}
