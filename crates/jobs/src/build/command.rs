//! Builds the Job for a command line, as a pure function of its options, input and caller.

use std::path::Path;

use piecework_api::{
    extensions, host_process,
    items::{
        COMPLETION_INDEX_ANNOTATION, INDEXES_ANNOTATION, INPUTS_ANNOTATION, Inputs, ItemIndexes,
        Placeholder, batch::BATCH_ANNOTATION,
    },
    names,
};
use piecework_client::untyped::Failure;
use serde_json::{Value, json};

use super::{
    arguments, execution, lines,
    spec::{CommandSpec, ExecutionSpec, Mount, PolicySpec, parse_container_path},
    validate::validate,
};
use crate::{
    caller::{Caller, UnixUser},
    fields::{
        HERE_VOLUME, HOSTNAME_LABEL, MANAGED_BY_LABEL, MANAGER, encode, is_single_command,
        open_stdin, push, remove_fields, uses_host,
    },
};

/// The default of `--grace-period`, as in Docker.
const GRACE_PERIOD_SECONDS: u32 = 10;
const SHARED_MEMORY_PATH: &str = "/dev/shm";
/// The part of the program's name that a generated Job name keeps.
const MAX_PROGRAM_NAME_BYTES: usize = 30;

/// Returns the ConfigMaps that hold `input`, followed by the Job. `random` makes names unique.
///
/// # Errors
///
/// Fails if the options are incomplete or describe an invalid Job.
pub fn build(
    options: &CommandSpec,
    input: Option<&str>,
    caller: &Caller,
    random: [u8; 5],
) -> Result<Vec<Value>, Failure> {
    let pod = build_pod_spec(options, caller)?;
    let name = options.name.clone().unwrap_or_else(|| generate_name(options, random));
    let mut job = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": name, "labels": {MANAGED_BY_LABEL: MANAGER}},
        "spec": {"completions": 1, "template": {"spec": pod}},
    });
    // An item must not start again while it is terminating. That policy alone would accept an exit
    // with 0 on SIGTERM as a success.
    job["spec"]["podReplacementPolicy"] = "Failed".into();
    job["metadata"]["annotations"][extensions::FAIL_STOPPED_PODS_ANNOTATION] = "true".into();
    job["metadata"]["annotations"][extensions::COMMAND_ANNOTATION] = "true".into();
    if options.here || options.host {
        job["metadata"]["annotations"][extensions::UMASK_ANNOTATION] =
            format!("{:03o}", caller.umask).into();
        job["spec"]["template"]["spec"]["nodeSelector"][HOSTNAME_LABEL] = json!(caller.hostname);
        // On the caller's own server, root in a container is the caller.
        let root = UnixUser::default();
        set_user(&mut job, if options.host { &caller.user } else { &root });
    }
    let (mut objects, mut items) = (Vec::new(), options.array.clone());
    if let Some(input) = input {
        let (inputs, chunks) =
            Inputs::split(&generate_inputs_name(&name, random), lines::split(input))
                .map_err(|error| Failure::usage(format!("--each-line: {error}")))?;
        objects = chunks.into_iter().map(|chunk| encode(&chunk)).collect::<Result<_, _>>()?;
        job["metadata"]["annotations"][INPUTS_ANNOTATION] = inputs.to_string().into();
        items = Some(ItemIndexes::from_count(inputs.line_count()));
    }
    if let Some(items) = items {
        job["spec"]["completionMode"] = "Indexed".into();
        job["spec"]["backoffLimitPerIndex"] = 0.into();
        execution::set_items(&mut job, &items);
    }
    let execution = ExecutionSpec {
        parallelism: options.execution.parallelism.or(Some(caller.cpus.max(1))),
        retries: options.execution.retries.or(Some(0)),
        ..options.execution.clone()
    };
    execution::apply(&mut job, &execution)?;
    if options.interactive || options.tty {
        if !is_single_command(&job) || options.each_line.as_deref() == Some("-") {
            return Err(Failure::usage(
                "--interactive and --tty need a single item; remove --array or --each-line",
            ));
        }
        open_stdin(&mut job, options.tty);
    }
    for (_, annotation, value) in list_policies(&options.policies) {
        if let Some(value) = value {
            job["metadata"]["annotations"][annotation] = value.into();
        }
    }
    validate(&job)?;
    objects.push(job);
    Ok(objects)
}

/// Runs a Job with these IDs.
pub fn set_user(job: &mut Value, user: &UnixUser) {
    let is_host = uses_host(job);
    remove_fields(job, "/spec/template/spec/securityContext", &["supplementalGroups"]);
    let context = &mut job["spec"]["template"]["spec"]["securityContext"];
    (context["runAsUser"], context["runAsGroup"]) = (user.uid.into(), user.gid.into());
    if !user.groups.is_empty() {
        context["supplementalGroups"] = json!(user.groups);
    }
    if is_host {
        context["supplementalGroupsPolicy"] = "Strict".into();
    }
}

/// Returns the option that sets an annotation.
pub fn find_flag(annotation: &str) -> Option<&'static str> {
    match annotation {
        INDEXES_ANNOTATION => Some("--array other than 0-N"),
        INPUTS_ANNOTATION => Some("--each-line"),
        BATCH_ANNOTATION => Some("--batch"),
        extensions::OOM_MEMORY_CAP_ANNOTATION => Some("--max-memory"),
        _ => list_policies(&PolicySpec::default())
            .into_iter()
            .find_map(|(flag, key, _)| (key == annotation).then_some(flag)),
    }
}

/// Returns a name that differs from the inputs of an earlier Job of the same name, which the
/// garbage collector may be about to delete.
pub(super) fn generate_inputs_name(job: &str, random: [u8; 5]) -> String {
    names::generate(&format!("{job}-inputs-"), random)
}

/// Returns the flag, annotation and value of each policy.
fn list_policies(options: &PolicySpec) -> [(&'static str, &'static str, Option<String>); 9] {
    use extensions::*;
    let join = |jobs: &[String]| (!jobs.is_empty()).then(|| jobs.join(","));
    [
        ("--after", AFTER_SUCCESS_ANNOTATION, join(&options.after)),
        ("--after-failure", AFTER_FAILURE_ANNOTATION, join(&options.after_failure)),
        ("--after-any", AFTER_ANY_ANNOTATION, join(&options.after_any)),
        ("--start-deadline", START_DEADLINE_ANNOTATION, options.start_deadline.clone()),
        ("--run-deadline", RUN_DEADLINE_ANNOTATION, options.run_deadline.clone()),
        ("--ttl-after-success", TTL_AFTER_SUCCESS_ANNOTATION, options.ttl_after_success.clone()),
        ("--ttl-after-failure", TTL_AFTER_FAILURE_ANNOTATION, options.ttl_after_failure.clone()),
        ("--webhook", WEBHOOK_URL_ANNOTATION, options.webhook.clone()),
        ("--webhook-secret", WEBHOOK_SECRET_ANNOTATION, options.webhook_secret.clone()),
    ]
}

fn generate_name(options: &CommandSpec, random: [u8; 5]) -> String {
    let program = options.command.first().or(options.image.as_ref());
    let program = program.and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    let base: String = program
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' })
        .take(MAX_PROGRAM_NAME_BYTES)
        .collect();
    let base = Some(base.trim_matches('-')).filter(|base| !base.is_empty()).unwrap_or("job");
    names::generate(&format!("{base}-"), random)
}

fn build_pod_spec(options: &CommandSpec, caller: &Caller) -> Result<Value, Failure> {
    let mut pod = json!({
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": GRACE_PERIOD_SECONDS,
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "containers": [build_container(options)?],
    });
    let directory = caller.directory.as_ref().and_then(|path| path.to_str());
    if options.host {
        if let Some(Mount { source, .. }) = options.mount.first() {
            return Err(Failure::usage(format!(
                "--mount needs --image; with --host, use {source} directly"
            )));
        }
        let directory = directory.ok_or_else(|| {
            Failure::usage("--host needs a current directory with a UTF-8 path; change to one")
        })?;
        let workdir = options.workdir.as_ref().map(|path| Path::new(directory).join(path));
        pod["containers"][0]["workingDir"] = json!(workdir.unwrap_or(directory.into()));
        for namespace in ["hostNetwork", "hostPID", "hostIPC"] {
            pod[namespace] = true.into();
        }
        return Ok(pod);
    }
    if options.here {
        let path = directory.filter(|path| *path != "/").ok_or_else(|| {
            Failure::usage(
                "--here cannot mount the current directory; change to one that is not / and has a \
                 UTF-8 path",
            )
        })?;
        // The same path inside and outside keeps absolute file names valid.
        let mount = Mount {
            source: path.into(),
            kind: "Directory",
            destination: path.into(),
            is_read_only: false,
        };
        add_mount(&mut pod, HERE_VOLUME, &mount);
        pod["containers"][0]["workingDir"] = path.into();
    }
    for (number, mount) in options.mount.iter().enumerate() {
        add_mount(&mut pod, &format!("mount-{number}"), mount);
    }
    let here = directory.filter(|_| options.here);
    let mut targets = options.mount.iter().map(|mount| mount.destination.as_str()).chain(here);
    if !targets.any(|target| Path::new(SHARED_MEMORY_PATH).starts_with(target)) {
        // The node sizes this by the memory limit. A container's default is 64 MiB.
        push(&mut pod["volumes"], json!({"name": "shm", "emptyDir": {"medium": "Memory"}}));
        let entry = json!({"name": "shm", "mountPath": SHARED_MEMORY_PATH});
        push(&mut pod["containers"][0]["volumeMounts"], entry);
    }
    Ok(pod)
}

fn add_mount(pod: &mut Value, name: &str, mount: &Mount) {
    let source = json!({"path": mount.source, "type": mount.kind});
    push(&mut pod["volumes"], json!({"name": name, "hostPath": source}));
    let mut entry = json!({"name": name, "mountPath": mount.destination});
    if mount.is_read_only {
        entry["readOnly"] = true.into();
    }
    push(&mut pod["containers"][0]["volumeMounts"], entry);
}

fn build_container(options: &CommandSpec) -> Result<Value, Failure> {
    let image = match &options.image {
        Some(image) => image.as_str(),
        None if !options.host => {
            return Err(Failure::usage(
                "choose where the program comes from: add --image IMAGE, or --host for this \
                 machine's programs",
            ));
        }
        None if options.command.is_empty() => {
            return Err(Failure::usage("--host needs a command; add one after --"));
        }
        None => host_process::IMAGE,
    };
    let mut container = json!({"name": "main", "image": image, "imagePullPolicy": "IfNotPresent"});
    let (words, placeholders) = arguments::translate(options)?;
    if !words.is_empty() {
        container[if options.command.is_empty() { "args" } else { "command" }] = json!(words);
    }
    for placeholder in placeholders {
        let path = match placeholder {
            // Works on Kubernetes too. The Job controller substitutes other item indexes.
            Placeholder::Index => format!("metadata.annotations['{COMPLETION_INDEX_ANNOTATION}']"),
            _ => placeholder.field_path(),
        };
        let source = json!({"fieldRef": {"fieldPath": path}});
        push(&mut container["env"], json!({"name": placeholder.variable(), "valueFrom": source}));
    }
    if let Some(directory) = options.workdir.as_ref().filter(|_| !options.host) {
        container["workingDir"] = parse_container_path(directory)
            .map_err(|error| Failure::usage(format!("--workdir: {error}")))?
            .into();
    }
    Ok(container)
}

/// Returns the random bytes that make generated names unique.
#[allow(clippy::disallowed_methods)] // The Job builders take the result as an argument.
pub fn draw_name_suffix() -> [u8; 5] {
    rand::random()
}
