//! Builds the Job for a command line, as a pure function of its options, input and caller.

use std::path::Path;

use k8s_openapi::api::{
    batch::v1::{Job, JobSpec},
    core::v1::{
        ConfigMap, Container, EmptyDirVolumeSource, EnvVar, EnvVarSource, HostPathVolumeSource,
        PodSpec, PodTemplateSpec, Volume, VolumeMount,
    },
};
use kube::{ResourceExt, core::ObjectMeta};
use piecework_api::names;
use piecework_batch_api::{
    attempts::MAIN_CONTAINER,
    extensions, host_process,
    items::{
        COMPLETION_INDEX_ANNOTATION, INPUTS_ANNOTATION, Inputs, ItemIndexes, PARAMETERS_ANNOTATION,
        Parameters, Placeholder, batch::BATCH_ANNOTATION, raw_bytes,
    },
    sweep::DIRECTORY_ANNOTATION,
};
use piecework_client::untyped::Failure;

use super::{
    arguments::{self, Translation},
    cpus, execution, files, gang, notice,
    sources::{Grid, Source, format_flags, list_arguments},
    spec::{CommandSpec, ExecutionSpec, Mount, PolicySpec, parse_container_path},
    validate::validate,
};
use crate::{
    command::caller::{Caller, UnixUser},
    object::{
        access::{
            add_reference, job_spec_mut, main_container_mut, pod_spec_mut, select_field,
            set_annotation,
        },
        fields::{
            HERE_VOLUME, HOSTNAME_LABEL, MANAGED_BY_LABEL, MANAGER, find_inputs, is_single_command,
            open_stdin, uses_host,
        },
    },
};

/// The default of `--grace-period`, as in Docker.
const GRACE_PERIOD_SECONDS: i64 = 10;
const SHARED_MEMORY_PATH: &str = "/dev/shm";
/// The part of the program's name that a generated Job name keeps.
const MAX_PROGRAM_NAME_BYTES: usize = 30;

/// Returns the ConfigMaps that hold `grid`, and the Job. `random` makes names unique.
///
/// # Errors
///
/// Fails if the options are incomplete or describe an invalid Job.
pub fn build(
    options: &CommandSpec,
    grid: Option<&Grid>,
    caller: &Caller,
    random: [u8; 5],
) -> Result<(Vec<ConfigMap>, Job), Failure> {
    gang::check_options(options)?;
    let translation = arguments::translate(options, grid)?;
    let pod = build_pod_spec(options, grid, &translation, caller)?;
    let generate_name = || names::generate(&derive_name_prefix(options), random);
    let name = options.name.clone().unwrap_or_else(generate_name);
    let mut job = Job {
        metadata: ObjectMeta {
            name: Some(name),
            labels: Some([(MANAGED_BY_LABEL.into(), MANAGER.into())].into()),
            ..ObjectMeta::default()
        },
        spec: Some(JobSpec {
            completions: Some(1),
            template: PodTemplateSpec { metadata: None, spec: Some(pod) },
            ..JobSpec::default()
        }),
        status: None,
    };
    // The replacement policy keeps an item from starting again while its Pod is terminating. The
    // annotation makes that Pod fail even if its program exits with 0 on SIGTERM.
    job_spec_mut(&mut job).pod_replacement_policy = Some("Failed".into());
    set_annotation(&mut job, extensions::FAIL_STOPPED_PODS_ANNOTATION, "true");
    set_annotation(&mut job, extensions::COMMAND_ANNOTATION, "true");
    set_umask(&mut job, caller);
    if options.here || options.host {
        if options.shared_dir {
            set_annotation(&mut job, extensions::SHARED_DIRECTORY_ANNOTATION, "true");
        } else if options.upload.is_none() {
            select_node(&mut job, &caller.hostname);
        }
        // The default suits a rootless node, which maps root in a container to the caller. The
        // preflight check corrects the user for other nodes.
        let root = UnixUser::default();
        set_user(&mut job, if options.host { &caller.user } else { &root });
    }
    files::apply(&mut job, options)?;
    let mut objects = Vec::new();
    let mut items = None;
    if let [Source::Array(indexes)] = &options.sources[..] {
        items = Some(indexes.clone());
    } else if let Some(grid) = grid {
        objects = store_lines(&mut job, grid.iter_lines(), random)?;
        if !grid.has_plain_lines() {
            let names = grid.list_names();
            let names = Vec::from_iter(names.iter().map(String::as_str));
            set_annotation(&mut job, PARAMETERS_ANNOTATION, Parameters::encode(&names));
        }
        items = find_inputs(&job).map(|inputs| ItemIndexes::from_count(inputs.line_count()));
    }
    if let Some(items) = items {
        let spec = job_spec_mut(&mut job);
        spec.completion_mode = Some("Indexed".into());
        spec.backoff_limit_per_index = Some(0);
        execution::set_items(&mut job, &items)?;
    }
    if let Some(size) = options.gang {
        gang::apply(&mut job, size)?;
    }
    let parallelism = options.gang.map(u32::from).or(options.execution.parallelism);
    let execution = ExecutionSpec {
        parallelism: parallelism.or(Some(caller.cpus.max(1))),
        retries: options.execution.retries.or(Some(0)),
        ..options.execution.clone()
    };
    execution::apply(&mut job, &execution, caller.cpus)?;
    for variable in translation.env {
        execution::replace_variable(main_container_mut(&mut job), variable);
    }
    execution::apply_default_batches(&mut job, options);
    if options.takes_default_cpu() {
        cpus::request_default(&mut job);
    }
    if options.interactive || options.tty {
        if !is_single_command(&job) || options.sources.iter().any(Source::reads_stdin) {
            return Err(Failure::usage(format!(
                "--interactive and --tty need a single item; remove {}",
                format_flags(&options.sources)
            )));
        }
        open_stdin(&mut job, options.tty);
    }
    apply_policies(&mut job, &options.policies);
    if let Some(command) = &options.policies.on_failure {
        notice::apply(&mut job, command, caller)?;
    }
    options.record(&mut job, &list_arguments(&options.sources));
    if let Some(directory) = &caller.directory {
        set_annotation(
            &mut job,
            DIRECTORY_ANNOTATION,
            raw_bytes::encode(directory.as_os_str().as_encoded_bytes()),
        );
    }
    validate(&job)?;
    Ok((objects, job))
}

/// Writes the policies that are set, except `--on-failure`, which depends on the caller.
pub(super) fn apply_policies(job: &mut Job, policies: &PolicySpec) {
    for (_, annotation, value) in list_policies(policies) {
        if let Some(value) = value {
            set_annotation(job, annotation, value);
        }
    }
}

pub(super) fn set_umask(job: &mut Job, caller: &Caller) {
    set_annotation(job, extensions::UMASK_ANNOTATION, format!("{:03o}", caller.umask));
}

/// Runs a Job with these IDs.
pub fn set_user(job: &mut Job, user: &UnixUser) {
    let is_host = uses_host(job);
    let context = pod_spec_mut(job).security_context.get_or_insert_default();
    context.run_as_user = Some(user.uid.into());
    context.run_as_group = Some(user.gid.into());
    context.supplemental_groups =
        (!user.groups.is_empty()).then(|| user.groups.iter().copied().map(i64::from).collect());
    if is_host {
        context.supplemental_groups_policy = Some("Strict".into());
    }
}

/// Pins a Job to the node with this hostname label.
pub(crate) fn select_node(job: &mut Job, hostname: &str) {
    pod_spec_mut(job)
        .node_selector
        .get_or_insert_default()
        .insert(HOSTNAME_LABEL.into(), hostname.into());
}

/// Returns the option that sets an annotation.
pub fn find_flag(annotation: &str) -> Option<&'static str> {
    match annotation {
        BATCH_ANNOTATION => Some("--batch"),
        extensions::OOM_MEMORY_CAP_ANNOTATION => Some("--max-memory"),
        extensions::ON_FAILURE_ANNOTATION => Some("--on-failure"),
        _ => list_policies(&PolicySpec::default())
            .into_iter()
            .find_map(|(flag, key, _)| (key == annotation).then_some(flag)),
    }
}

/// Returns the ConfigMaps that hold `lines`, and makes `job` refer to them.
pub(super) fn store_lines(
    job: &mut Job,
    lines: impl IntoIterator<Item = impl AsRef<str>>,
    random: [u8; 5],
) -> Result<Vec<ConfigMap>, Failure> {
    // The name is random, because the garbage collector may be about to delete the inputs of an
    // earlier Job of the same name.
    let name = names::generate(&format!("{}-inputs-", job.name_any()), random);
    let (inputs, chunks) = Inputs::split(&name, lines)
        .map_err(|error| Failure::usage(format!("cannot store the items: {error}")))?;
    set_annotation(job, INPUTS_ANNOTATION, inputs.to_string());
    Ok(chunks)
}

/// Returns the flag, annotation and value of each policy.
pub(super) fn list_policies(
    options: &PolicySpec,
) -> [(&'static str, &'static str, Option<String>); 10] {
    use extensions::*;
    let join = |jobs: &[String]| (!jobs.is_empty()).then(|| jobs.join(","));
    [
        ("--after", AFTER_SUCCESS_ANNOTATION, join(&options.after)),
        ("--after-failure", AFTER_FAILURE_ANNOTATION, join(&options.after_failure)),
        ("--after-any", AFTER_ANY_ANNOTATION, join(&options.after_any)),
        ("--priority", PRIORITY_ANNOTATION, options.priority.map(|number| number.to_string())),
        ("--start-deadline", START_DEADLINE_ANNOTATION, options.start_deadline.clone()),
        ("--run-deadline", RUN_DEADLINE_ANNOTATION, options.run_deadline.clone()),
        ("--ttl-after-success", TTL_AFTER_SUCCESS_ANNOTATION, options.ttl_after_success.clone()),
        ("--ttl-after-failure", TTL_AFTER_FAILURE_ANNOTATION, options.ttl_after_failure.clone()),
        ("--webhook", WEBHOOK_URL_ANNOTATION, options.webhook.clone()),
        ("--webhook-secret", WEBHOOK_SECRET_ANNOTATION, options.webhook_secret.clone()),
    ]
}

/// Returns whether `name` has the form that a Job with these options gets without `--name`.
pub(crate) fn is_generated_name(options: &CommandSpec, name: &str) -> bool {
    name.strip_prefix(&derive_name_prefix(options)).is_some_and(names::is_generated_suffix)
}

fn derive_name_prefix(options: &CommandSpec) -> String {
    let program =
        options.command.first().filter(|_| !options.keep_entrypoint).or(options.image.as_ref());
    let program = program.and_then(|script| script.split_whitespace().next());
    let program = program.and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    let base: String = program
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' })
        .take(MAX_PROGRAM_NAME_BYTES)
        .collect();
    let base = Some(base.trim_matches('-')).filter(|base| !base.is_empty()).unwrap_or("job");
    format!("{base}-")
}

fn build_pod_spec(
    options: &CommandSpec,
    grid: Option<&Grid>,
    translation: &Translation,
    caller: &Caller,
) -> Result<PodSpec, Failure> {
    let mut pod = PodSpec {
        restart_policy: Some("Never".into()),
        termination_grace_period_seconds: Some(GRACE_PERIOD_SECONDS),
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        containers: vec![build_container(options, grid, translation)?],
        ..PodSpec::default()
    };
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
        pod.containers[0].working_dir =
            Some(workdir.map_or(directory.into(), |path| path.display().to_string()));
        pod.host_network = Some(true);
        pod.host_pid = Some(true);
        pod.host_ipc = Some(true);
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
            kind: "Directory".into(),
            destination: path.into(),
            is_read_only: false,
        };
        add_mount(&mut pod, HERE_VOLUME, &mount);
        pod.containers[0].working_dir = Some(path.into());
    }
    for (number, mount) in options.mount.iter().enumerate() {
        add_mount(&mut pod, &format!("mount-{number}"), mount);
    }
    let here = directory.filter(|_| options.here);
    let mut targets = options.mount.iter().map(|mount| mount.destination.as_str()).chain(here);
    if !targets.any(|target| Path::new(SHARED_MEMORY_PATH).starts_with(target)) {
        // Without this volume, /dev/shm has only 64 MiB. With it, the size is the memory limit.
        let source = EmptyDirVolumeSource { medium: Some("Memory".into()), ..Default::default() };
        let volume = Volume { name: "shm".into(), empty_dir: Some(source), ..Volume::default() };
        add_volume(&mut pod, volume, SHARED_MEMORY_PATH, false);
    }
    Ok(pod)
}

fn add_mount(pod: &mut PodSpec, name: &str, mount: &Mount) {
    let source =
        HostPathVolumeSource { path: mount.source.clone(), type_: Some(mount.kind.clone()) };
    let volume = Volume { name: name.into(), host_path: Some(source), ..Volume::default() };
    add_volume(pod, volume, &mount.destination, mount.is_read_only);
}

pub(super) fn add_volume(pod: &mut PodSpec, volume: Volume, path: &str, is_read_only: bool) {
    pod.containers[0].volume_mounts.get_or_insert_default().push(VolumeMount {
        name: volume.name.clone(),
        mount_path: path.into(),
        read_only: is_read_only.then_some(true),
        ..VolumeMount::default()
    });
    pod.volumes.get_or_insert_default().push(volume);
}

fn build_container(
    options: &CommandSpec,
    grid: Option<&Grid>,
    translation: &Translation,
) -> Result<Container, Failure> {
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
    let mut container = Container {
        name: MAIN_CONTAINER.into(),
        image: Some(image.into()),
        image_pull_policy: Some("IfNotPresent".into()),
        ..Container::default()
    };
    if !translation.arguments.is_empty() {
        let uses_entrypoint = options.keep_entrypoint || options.command.is_empty();
        let field = if uses_entrypoint { &mut container.args } else { &mut container.command };
        *field = Some(translation.arguments.clone());
    }
    for (variable, placeholder) in &translation.variables {
        add_reference(&mut container, variable, select_placeholder(*placeholder));
    }
    if grid.is_some_and(Grid::has_raw_bytes) {
        let name = raw_bytes::VARIABLE.to_owned();
        let value = Some("true".to_owned());
        container.env.get_or_insert_default().push(EnvVar { name, value, value_from: None });
    }
    if let Some(directory) = options.workdir.as_ref().filter(|_| !options.host) {
        let path = parse_container_path(directory)
            .map_err(|error| Failure::usage(format!("--workdir: {error}")))?;
        container.working_dir = Some(path);
    }
    Ok(container)
}

/// Returns the source of the variable that holds the value of `placeholder`.
pub(super) fn select_placeholder(placeholder: Placeholder) -> EnvVarSource {
    select_field(match placeholder {
        // Kubernetes sets this annotation too. Where an item's index differs from its completion
        // index, piecework's Job controller substitutes the item's.
        Placeholder::Index => format!("metadata.annotations['{COMPLETION_INDEX_ANNOTATION}']"),
        _ => placeholder.field_path(),
    })
}

/// Returns the random bytes that make generated names unique.
#[allow(clippy::disallowed_methods)] // The Job builders take the result as an argument.
pub fn draw_name_suffix() -> [u8; 5] {
    rand::random()
}
