//! Derives a new Job from a finished one.
//!
//! The caller's own command is built again from its options. A copy is made only of a Job that they
//! do not describe, such as a manifest, and of another user's Job.

use k8s_openapi::api::{
    batch::v1::{Job, JobSpec},
    core::v1::{ConfigMap, EnvVar, Volume},
};
use kube::{ResourceExt, core::ObjectMeta};
use piecework_api::{
    gang::min_count,
    names::MAX_LABEL_BYTES,
    strategy::{CONTROLLER_UID_LABELS, JOB_NAME_LABELS},
};
use piecework_batch_api::{
    attempts::is_command,
    extensions,
    files::UPLOAD_ANNOTATION,
    image_pin::IMAGE_ANNOTATION,
    items::{
        ItemIndexes, RERUN_OF_ANNOTATION,
        batch::{BATCH_ANNOTATION, BatchSize, ITEM_TIMEOUT_ANNOTATION},
        steering,
    },
    run_time::DEFAULT_RUN_TIME_ANNOTATION,
    sweep::{
        Continuation, DEPENDS_ON_ANNOTATION, DIRECTORY_ANNOTATION, MANIFESTS_ANNOTATION,
        NAME_INFIX, OPTIONS_ANNOTATION, RERUN_OF_LABEL, SWEEP_ANNOTATION,
    },
    transfer::NEXT_RERUN_ANNOTATION,
    variables::has_unreadable_input,
};
use piecework_client::untyped::Failure;
use piecework_explain::text::shorten;

use super::{
    arguments::{describe_command, has_placeholder_for},
    build,
    cpus::{self, Cpus},
    execution, files, gang, gpus,
    options::read_item_arguments,
    portability,
    sources::{Grid, Source},
    spec::CommandSpec,
    validate::validate,
};
use crate::{
    command::caller::Caller,
    object::{
        access::{
            find_annotation, find_variable, job_spec, job_spec_mut, main_container,
            main_container_mut, pod_spec, remove_annotations, remove_keys, set_annotation,
        },
        fields::{
            escape, find_program, has_terminal, is_single_command, make_stdin_unreadable,
            open_stdin, reads_stdin, uses_host, uses_work_directory,
        },
    },
    submit::plan::JobOrigin,
    sweep::ItemList,
};

/// The most that the indexes of a Job can take of the 256 KiB for all its annotations.
const MAX_INDEXES_BYTES: usize = 240 << 10;
/// Annotations that describe how the earlier Job was created or stopped. Its submitter and account
/// stay, for the server to check and replace.
const STALE_ANNOTATIONS: [&str; 15] = [
    ITEM_TIMEOUT_ANNOTATION,
    steering::CANCELLED_ITEMS_ANNOTATION,
    RERUN_OF_ANNOTATION,
    SWEEP_ANNOTATION,
    MANIFESTS_ANNOTATION,
    NEXT_RERUN_ANNOTATION,
    "kubectl.kubernetes.io/last-applied-configuration",
    "batch.kubernetes.io/cronjob-scheduled-timestamp",
    "cronjob.kubernetes.io/instantiate",
    extensions::CANCEL_ANNOTATION,
    extensions::STOP_SIGNAL_ANNOTATION,
    extensions::intervention::HELD_BY_ANNOTATION,
    extensions::intervention::CANCELLED_BY_ANNOTATION,
    extensions::intervention::ITEMS_CANCELLED_BY_ANNOTATION,
    extensions::ORIGINAL_DEADLINE_ANNOTATION,
];
/// Labels and annotations that tie a Job or its Pods to one admission by Kueue.
const KUEUE_ADMISSION_KEYS: [&str; 5] = [
    "kueue.x-k8s.io/cluster-queue-name",
    "kueue.x-k8s.io/local-queue-name",
    "kueue.x-k8s.io/podset",
    "kueue.x-k8s.io/prebuilt-workload-name",
    "kueue.x-k8s.io/workload",
];

/// Returns whether `changes` reach the command, its items or its files, which takes the recorded
/// options. Other changes, such as a new memory limit, can also be applied to a copy of any Job.
pub(crate) fn changes_command(earlier: &Job, changes: &CommandSpec) -> bool {
    let CommandSpec { name, stale, image, upload, execution, policies, .. } = changes.clone();
    let image = image.filter(|_| !uses_host(earlier));
    let upload = upload.filter(|_| uses_work_directory(earlier));
    // Placeholders in variables also decide whether the values are appended to the command.
    let mut replaced = CommandSpec::from_job(earlier).unwrap_or_default().execution.env;
    replaced.retain(|(name, _)| execution.list_variables().any(|new| new == name));
    let others =
        CommandSpec { name, stale, image, upload, execution, policies, ..CommandSpec::default() };
    let mut variables = replaced.iter().chain(&others.execution.env);
    *changes != others || variables.any(|(_, value)| is_template(earlier, value))
}

/// Returns whether the builder would replace a part of `value` in a variable of `job`.
fn is_template(job: &Job, value: &str) -> bool {
    // The second form finds an escaped placeholder, whose braces the builder must halve.
    has_placeholder_for(job, value) || has_placeholder_for(job, &value.replace("{{", "{"))
}

/// Returns whether `built` has all that `earlier` had, apart from the variables of `changes`. A Job
/// can differ from its options if it was edited, if its submission has chosen the node that has its
/// mounts, or if an earlier release gave the options another meaning.
fn reproduces(built: &Job, earlier: &Job, changes: &CommandSpec) -> bool {
    let mut earlier = earlier.clone();
    portability::restore(&mut earlier);
    let [new, old] = [built, &earlier].map(main_container);
    let has_variable = |variable: &EnvVar| {
        variable.value.is_none()
            || variable.name.starts_with("PIECEWORK_")
            || changes.execution.list_variables().any(|name| *name == variable.name)
            || find_variable(new, &variable.name).is_some_and(|kept| kept.value == variable.value)
    };
    let has_command = describe_command(new) == describe_command(old)
        && old.env.iter().flatten().all(has_variable);
    let [new, old] = [built, &earlier].map(pod_spec);
    let has_volume =
        |volume: &Volume| new.volumes.iter().flatten().any(|kept| kept.name == volume.name);
    has_command
        && old.volumes.iter().flatten().all(has_volume)
        && (uses_host(built) || new.node_selector == old.node_selector)
        && (&new.service_account_name, &new.tolerations)
            == (&old.service_account_name, &old.tolerations)
}

/// What a rerun is made from. The resulting Job has all items of the sweep. The caller then selects
/// the items to run, and links the Job to the sweep.
pub struct Template<'a> {
    pub newest: &'a Job,
    /// The last Job that ran all items.
    pub first: &'a Job,
    /// The items of the sweep, with their input lines.
    pub items: &'a ItemList,
}

impl Template<'_> {
    /// Returns the new Job with `changes`, apart from their image and upload, and its inputs. `grid`
    /// has the items of any sources in `changes`. There is no `caller` for another user's Job.
    ///
    /// # Errors
    ///
    /// Fails if `changes` do not suit the Job.
    pub fn derive(
        &self,
        changes: &CommandSpec,
        grid: Option<Grid>,
        caller: Option<&Caller>,
        random: [u8; 5],
    ) -> Result<(JobOrigin, Vec<ConfigMap>, Job), Failure> {
        let built = self.build(changes, grid, caller, random);
        let is_faithful =
            built.as_ref().is_ok_and(|(_, job)| reproduces(job, self.newest, changes));
        if is_faithful || changes_command(self.newest, changes) {
            return built.map(|(inputs, job)| (JobOrigin::Options, inputs, job));
        }
        let (inputs, job) = self.copy(changes, caller, random)?;
        Ok((JobOrigin::Copy, inputs, job))
    }

    fn copy(
        &self,
        changes: &CommandSpec,
        caller: Option<&Caller>,
        random: [u8; 5],
    ) -> Result<(Vec<ConfigMap>, Job), Failure> {
        let mut job = copy_definition(self.newest);
        portability::restore(&mut job);
        if let Some(timeout) = steering::find_annotated_timeout(&self.newest.metadata) {
            execution::set_timeout(&mut job, timeout)?;
        }
        let inputs = match &self.items.lines[..] {
            [] => Vec::new(),
            lines => build::store_lines(&mut job, lines, random)?,
        };
        let spec = job_spec_mut(&mut job);
        let whole = job_spec(self.first);
        let earlier_successes = Continuation::from_job(self.first).succeeded;
        spec.completions =
            whole.completions.map(|own| own.saturating_add_unsigned(earlier_successes));
        spec.success_policy.clone_from(&whole.success_policy);
        // With the earlier `--max-fails`, the same items would stop the Job before the rest ran.
        spec.max_failed_indexes =
            whole.max_failed_indexes.filter(|_| !is_command(&self.newest.metadata));
        if ItemIndexes::from_job(self.newest).is_some() {
            execution::set_items(&mut job, &self.items.indexes)?;
        }
        if let Some(caller) = caller.filter(|_| find_annotation(&job, OPTIONS_ANNOTATION).is_some())
        {
            build::set_umask(&mut job, caller);
        }
        apply_limits(&mut job, changes, caller.map_or(1, |caller| caller.cpus))?;
        Ok((inputs, job))
    }

    fn build(
        &self,
        changes: &CommandSpec,
        mut grid: Option<Grid>,
        caller: Option<&Caller>,
        random: [u8; 5],
    ) -> Result<(Vec<ConfigMap>, Job), Failure> {
        let name = Continuation::from_job(self.newest).name;
        let refuse = |reason: &str| {
            Failure::usage(format!(
                "cannot change the command, items or files of job/{name}, because {reason}; start \
                 a new Job with `piecework run`"
            ))
        };
        let recorded = CommandSpec::from_job(self.newest);
        let mut options = recorded.map_err(|error| refuse(&error.to_string()))?.merge(changes)?;
        if !options.set.is_empty() {
            return Err(refuse("the fields from its --set would be lost"));
        }
        let caller = caller.ok_or_else(|| refuse("it is another user's"))?;
        if let Some(name) = self.find_literal_template(&options, changes) {
            return Err(refuse(&format!(
                "an earlier release took the braces in --env {name} as text"
            )));
        }
        let directory = find_annotation(self.newest, DIRECTORY_ANNOTATION).map(Into::into);
        options.name = Some(name);
        options.sources = changes.sources.clone();
        if let Some(current) = caller.directory.as_ref().filter(|_| caller.directory != directory) {
            // The recorded paths start at the Job's directory.
            for source in options.sources.iter_mut().filter(|source| !source.reads_stdin()) {
                if let Source::Lines { file, .. } | Source::Rows { file, .. } = source {
                    *file = current.join(&file).display().to_string();
                }
            }
        }
        let caller = Caller { directory, ..caller.clone() };
        let keeps_items = changes.sources.is_empty() && runs_items_separately(self.newest);
        if keeps_items && self.items.lines.is_empty() {
            options.sources = vec![Source::Array(self.items.indexes.clone())];
        } else if keeps_items {
            options.sources = vec![Source::Lines { file: String::new(), is_null_separated: false }];
            grid = Some(Grid::from_lines(&self.items.parameters, &self.items.lines));
        }
        let (inputs, mut job) = build::build(&options, grid.as_ref(), &caller, random)?;
        if keeps_items {
            execution::set_items(&mut job, &self.items.indexes)?;
            options.record(&mut job, &read_item_arguments(self.newest));
        }
        if let Some(directory) = options.upload.as_ref().or(caller.directory.as_ref()) {
            files::mirror_output_directories(&mut job, directory);
        }
        self.keep_submitted(&mut job, &options);
        Ok((inputs, job))
    }

    /// Returns a variable that stays, and whose placeholder the newest Job has not filled.
    fn find_literal_template<'a>(
        &self,
        options: &'a CommandSpec,
        changes: &CommandSpec,
    ) -> Option<&'a String> {
        let is_literal = |(name, value): &&(String, String)| {
            let variable = find_variable(main_container(self.newest), name);
            variable.is_some_and(|variable| variable.value == Some(escape(value)))
                && is_template(self.newest, value)
                && changes.execution.list_variables().all(|new| new != name)
        };
        options.execution.env.iter().find(is_literal).map(|(name, _)| name)
    }

    /// Copies from the newest Job what is not part of its options: the exact image, the kind of
    /// GPU, the uploaded snapshot, the place of the `--on-failure` command, the use of standard input,
    /// and the records that a rerun compares.
    fn keep_submitted(&self, job: &mut Job, options: &CommandSpec) {
        let keeps_image = !options.host && !uses_host(self.newest);
        if keeps_image {
            main_container_mut(job).image.clone_from(&main_container(self.newest).image);
        }
        for (key, is_kept) in [
            (IMAGE_ANNOTATION, keeps_image),
            (UPLOAD_ANNOTATION, options.upload.is_some()),
            (extensions::ON_FAILURE_ANNOTATION, true),
            (
                extensions::PROGRAM_ANNOTATION,
                options.host && find_program(job) == find_program(self.newest),
            ),
            (DEPENDS_ON_ANNOTATION, true),
        ] {
            if let Some(value) = find_annotation(self.newest, key).filter(|_| is_kept) {
                set_annotation(job, key, value);
            }
        }
        if let Some(request) = &options.execution.gpus
            && let Some(kind) = request.kind.clone().or_else(|| gpus::find_kind(self.newest))
        {
            gpus::apply(job, &kind, request);
        }
        if options.upload.is_some() {
            let mut relocation = files::read_relocation(self.newest);
            relocation.directories.extend(files::read_relocation(job).directories);
            files::write_relocation(job, &relocation);
        }
        if reads_stdin(self.newest) && is_single_command(job) {
            open_stdin(job, has_terminal(self.newest));
        } else if has_unreadable_input(main_container(self.newest)) && !reads_stdin(job) {
            make_stdin_unreadable(job);
        }
    }
}

/// Applies the limits and policies of `changes` to a Job that exists, and records them among its
/// options if it has any.
pub(crate) fn apply_limits(job: &mut Job, changes: &CommandSpec, cpus: u32) -> Result<(), Failure> {
    if gang::uses_gang(job) {
        gang::check_execution(&changes.execution)?;
    }
    execution::apply(job, &changes.execution, cpus)?;
    build::apply_policies(job, &changes.policies);
    if let Ok(options) = CommandSpec::from_job(job) {
        let options = options.merge(changes)?;
        if options.takes_default_cpu() {
            cpus::request_default(job);
        }
        execution::apply_default_batches(job, &options);
        let items = read_item_arguments(job);
        options.record(job, &items);
    } else if changes.execution.cpus == Some(Cpus::All) {
        return Err(Failure::usage("--cpus all is only for commands; give a number"));
    }
    Ok(())
}

/// Returns whether some items of `job` can run without the others.
pub fn runs_items_separately(job: &Job) -> bool {
    ItemIndexes::from_job(job).is_some() && !is_gang(job)
}

pub(crate) fn is_gang(job: &Job) -> bool {
    min_count(job_spec(job)).is_some() || gang::uses_gang(job)
}

/// Checks `--index` against a Job that has all items of the sweep `name`.
pub(crate) fn check_indexes(job: &Job, name: &str, items: &ItemIndexes) -> Result<(), Failure> {
    let problem = match ItemIndexes::from_job(job) {
        _ if is_gang(job) => "is a gang, whose members only run together; remove --index".into(),
        None => "is not an Indexed Job; remove --index".into(),
        Some(all) => match items.iter().find(|index| !all.contains(*index)) {
            Some(index) => {
                format!("has no item {index}; choose from {}", shorten(&all.to_string(), 200))
            }
            None => return Ok(()),
        },
    };
    Err(Failure::usage(format!("job/{name} {problem}")))
}

/// Makes `job` run only `items`.
///
/// # Errors
///
/// Fails if they do not fit into an annotation.
pub fn narrow(job: &mut Job, items: &ItemIndexes) -> Result<(), Failure> {
    if items.to_compact_string().len() > MAX_INDEXES_BYTES {
        return Err(Failure::usage(format!(
            "the {} items to run are too scattered for one Job; take a million at a time: with \
             --resume, extend the input in steps, and with `piecework rerun`, pass --index",
            items.len()
        )));
    }
    if ItemIndexes::from_job(job).as_ref() != Some(items) {
        // A success policy counts and names the original completions, so it is wrong for a subset.
        job_spec_mut(job).success_policy = None;
    }
    if items.len() == 1 && uses_host(job) && BatchSize::from_job(job) == Some(BatchSize::Auto) {
        // A single item runs without a batch, because only then can its output exceed the node's
        // free disk space.
        remove_annotations(job, &[BATCH_ANNOTATION]);
    }
    execution::set_items(job, items)
}

/// Returns `SWEEP-rerun-NUMBER`, shortened so that the Pod hostnames of `job` have room for their
/// index.
pub fn format_name(job: &Job, sweep: &str, number: u32) -> String {
    let suffix = format!("{NAME_INFIX}{number}");
    let last_index = ItemIndexes::from_job(job).and_then(|items| items.last());
    let index_bytes = last_index.map_or(0, |index| format!("-{index}").len());
    let base: String = sweep.chars().take(MAX_LABEL_BYTES - suffix.len() - index_bytes).collect();
    format!("{}{suffix}", base.trim_end_matches(['-', '.']))
}

/// Gives a new Job its final name. Fails if its Pods would not find each other, or it is invalid.
pub(crate) fn rename(job: &mut Job, name: &str) -> Result<(), Failure> {
    let earlier = job.metadata.name.replace(name.to_owned()).unwrap_or_default();
    gang::rename_members(job, &earlier)?;
    if is_command(&job.metadata) { validate(job) } else { Ok(()) }
}

/// Copies a Job without its UID, generated fields and state.
fn copy_definition(earlier: &Job) -> Job {
    let mut metadata = ObjectMeta {
        name: Some(earlier.name_any()),
        labels: earlier.metadata.labels.clone(),
        annotations: earlier.metadata.annotations.clone(),
        ..ObjectMeta::default()
    };
    let mut spec = JobSpec {
        selector: None,
        manual_selector: None,
        suspend: None,
        ..job_spec(earlier).clone()
    };
    if extensions::is_cancelled_by_deadline(earlier) {
        let original = find_annotation(earlier, extensions::ORIGINAL_DEADLINE_ANNOTATION);
        spec.active_deadline_seconds = original.and_then(|seconds| seconds.parse().ok());
    }
    // The server applies its current default.
    if find_annotation(earlier, DEFAULT_RUN_TIME_ANNOTATION).is_some()
        && let Some(pod) = &mut spec.template.spec
    {
        pod.active_deadline_seconds = None;
    }
    for metadata in spec.template.metadata.iter_mut().chain([&mut metadata]) {
        remove_keys(&mut metadata.labels, &[JOB_NAME_LABELS, CONTROLLER_UID_LABELS].concat());
        remove_keys(&mut metadata.labels, &KUEUE_ADMISSION_KEYS);
        remove_keys(&mut metadata.annotations, &KUEUE_ADMISSION_KEYS);
    }
    remove_keys(&mut metadata.labels, &[RERUN_OF_LABEL]);
    remove_keys(&mut metadata.annotations, &STALE_ANNOTATIONS);
    Job { metadata, spec: Some(spec), status: None }
}
