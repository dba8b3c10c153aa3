//! Records and compares what all results of one run depend on: its command, and what that
//! uses of the caller's shell and of other Jobs.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    os::unix::fs::MetadataExt,
    path::Path,
};

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::{
    extensions::JobExtensions,
    files::UPLOAD_DIRECTORY_ANNOTATION,
    items::Parameters,
    sweep::{DEPENDS_ON_ANNOTATION, DIRECTORY_ANNOTATION},
};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_snapshot::named_files::{self, FileState};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    changes::{Acceptance, compute_digest},
    files::FileView,
};
use crate::{
    command::{
        build::is_generated_name,
        caller::Caller,
        describe_command,
        files::read_relocation,
        host::runs_as,
        passed_variables, portability,
        sources::Source,
        spec::{CommandSpec, ExecutionSpec, PolicySpec},
    },
    object::{
        access::{
            find_annotation, find_variable, job_spec, main_container, pod_spec, set_annotation,
            set_variable,
        },
        fields::{escape, uses_here, uses_host, uses_upload},
    },
    sweep::Sweep,
};

/// These differ in every shell or allocation, or do not come from the caller.
const PLACE_VARIABLES: [&str; 7] =
    ["_", "PWD", "OLDPWD", "SHLVL", "TMPDIR", "CUDA_VISIBLE_DEVICES", "JOB_COMPLETION_INDEX"];
const PLACE_PREFIXES: [&str; 4] = ["PIECEWORK_", "SLURM_", "PBS_", "LSB_"];
/// An update of the system is not taken for a change of the work.
const SYSTEM_DIRECTORIES: [&str; 4] = ["/bin", "/sbin", "/usr/bin", "/usr/sbin"];
/// The change that stands for everything that a scheduled run, or one without `--name`, depends on.
pub(super) const UNRECORDED: &str =
    "an earlier run was scheduled or had no --name, so its files and variables are unknown";

/// The value of [`DEPENDS_ON_ANNOTATION`].
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Context {
    /// A digest of each thing, by the words that name it in a message.
    pub digests: BTreeMap<String, u32>,
    pub accepted: Acceptance,
    /// See [`piecework_batch_api::sweep::uses_resume`].
    pub resume: bool,
    /// The canonical paths of the files from which the sweep has read its items.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub lists: BTreeSet<String>,
    /// The runs whose stale results a rerun with a new upload or image has kept, by their UID. A
    /// later run may be unable to find the difference again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub outdated: BTreeMap<String, Extent>,
}

/// How many of the results of a run are stale.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Extent {
    Some,
    All,
}

impl Context {
    /// Returns `None` if the Job has recorded neither this nor its items' files.
    pub fn from_job(job: &Job) -> Option<Self> {
        serde_json::from_str(find_annotation(job, DEPENDS_ON_ANNOTATION)?).ok()
    }

    /// Adds the files of `sources` to [`Self::lists`]. Blocks.
    pub fn add_lists(&mut self, sources: &[Source]) {
        let paths = sources.iter().filter_map(|each| std::fs::canonicalize(each.find_file()?).ok());
        self.lists.extend(paths.filter_map(|path| path.into_os_string().into_string().ok()));
    }

    pub fn write(&self, job: &mut Job) {
        set_annotation(job, DEPENDS_ON_ANNOTATION, json!(self).to_string());
    }
}

/// Makes a command record what its results depend on. Does nothing for a manifest.
///
/// # Errors
///
/// Fails if a Job that it waits for cannot be read.
pub async fn record(
    client: &ApiClient,
    namespace: &str,
    job: &mut Job,
    caller: &Caller,
) -> Result<(), Failure> {
    let Ok(options) = CommandSpec::from_job(job) else { return Ok(()) };
    let view = FileView::from_job(job);
    let working = main_container(job).working_dir.as_deref();
    let directory = find_annotation(job, UPLOAD_DIRECTORY_ANNOTATION).or(working);
    let identity = identify_directory(directory);
    let mut states = match runs_as(job, caller) {
        true => read_shell(&options, caller, Path::new(directory.unwrap_or("/"))),
        false => BTreeMap::new(),
    };
    // Whoever can read the Job but not the directory cannot guess a variable from its digest.
    states.values_mut().for_each(|state| *state += &identity);
    for (name, value) in passed_variables::read(job, Some(caller)) {
        states.extend([describe_passed(job, name, &value.to_string_lossy())]);
    }
    if uses_here(job) || (uses_host(job) && !uses_upload(job)) {
        states.insert("the directory".into(), identity);
    }
    for dependency in JobExtensions::from_job(job).dependencies {
        let version = read_version(client, namespace, &dependency.name).await?;
        states.insert(format!("job/{}", dependency.name), version);
    }
    let digests = states.into_iter().map(|(name, state)| (name, compute_digest(&state))).collect();
    Context { digests, ..Context::from_job(job).unwrap_or_default() }.write(job);
    let watched = view.list_directories();
    set_variable(
        job,
        named_files::VARIABLE,
        (!watched.is_empty()).then(|| json!(watched).to_string()),
    );
    Ok(())
}

fn identify_directory(path: Option<&str>) -> String {
    let identity = path.and_then(|path| Path::new(path).metadata().ok());
    format!("{:?}", identity.map(|found| (found.ino(), found.created().ok())))
}

/// Returns the name and the state of a variable of `--env NAME`, salted like those of the shell.
fn describe_passed(job: &Job, name: &str, value: &str) -> (String, String) {
    let salt = identify_directory(find_annotation(job, DIRECTORY_ANNOTATION));
    (format!("--env {name}"), format!("{value}{salt}"))
}

/// Makes the manifest of a local run record the ConfigMaps among `objects`, which a rerun reads
/// again. Secrets are left out, because a digest would allow guessing their values.
pub fn record_config_maps(job: &mut Job, objects: &[Value]) {
    let mut states = BTreeMap::<String, String>::new();
    for object in objects.iter().filter(|object| object["kind"] == "ConfigMap") {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let contents = format!("{} {}", object["data"], object["binaryData"]);
        // Several namespaces can have one of this name.
        *states.entry(format!("configmap/{name}")).or_default() += &contents;
    }
    let digests = states.into_iter().map(|(name, state)| (name, compute_digest(&state))).collect();
    let context = Context::from_job(job).unwrap_or_default();
    if CommandSpec::from_job(job).is_err() && digests != context.digests {
        Context { digests, ..context }.write(job);
    }
}

/// Returns the variables, functions and programs of the caller that the command names.
fn read_shell(
    options: &CommandSpec,
    caller: &Caller,
    directory: &Path,
) -> BTreeMap<String, String> {
    let find = |name: &str| caller.variables.get(OsStr::new(name));
    let mut states = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let mut pending = options.command.clone();
    while let Some(text) = pending.pop() {
        let is_plain = |c: char| c.is_alphanumeric() || c == '_';
        let programs = text.split(|c| !is_plain(c) && !"-.+/".contains(c));
        let words = text.split(|c| !is_plain(c)).chain(programs);
        for word in words.filter(|word| !word.contains('/') && seen.insert(word.to_string())) {
            let is_place = PLACE_VARIABLES.contains(&word)
                || PLACE_PREFIXES.iter().any(|prefix| word.starts_with(prefix));
            let is_replaced = options.execution.list_variables().any(|name| name == word);
            if let Some(value) = find(word).filter(|_| !is_place && !is_replaced) {
                states.insert(format!("${word}"), format!("{value:?}"));
            }
            if let Some(body) = find(&format!("BASH_FUNC_{word}%%")) {
                states.insert(format!("the function {word}"), format!("{body:?}"));
                pending.push(body.to_string_lossy().into());
            } else if let Ok(path) = which::which_in(word, find("PATH"), directory)
                && !SYSTEM_DIRECTORIES.iter().any(|system| path.starts_with(system))
            {
                let version = FileState::read(&path, FileState::Missing).fingerprint();
                states.insert(format!("the program {word}"), format!("{path:?} {version:?}"));
            }
        }
    }
    states
}

/// Identifies the results of another sweep. A resume that has nothing to do leaves them as they are.
async fn read_version(client: &ApiClient, namespace: &str, name: &str) -> Result<String, Failure> {
    let sweep = match Sweep::find(&client.silence(), namespace, name).await {
        // The submission reports a missing dependency.
        Err(failure) if matches!(failure.code(), 403 | 404) => return Ok(String::new()),
        sweep => sweep?,
    };
    let chain = sweep.read_chain().await?;
    let last = chain.iter().find(|run| job_spec(&run.job).completions != Some(0));
    let items = sweep.read_list(&sweep.newest).await?;
    Ok(format!("{:?} {} {:?}", last.map(|run| run.uid()), items.indexes, items.lines))
}

/// Returns the description and the evidence of each change from `earlier` to `job`, apart from
/// files and the image.
pub(super) fn compare(earlier: &Job, job: &Job) -> Vec<(String, String)> {
    let [mut old, new] = match [earlier, job].map(CommandSpec::from_job) {
        [Ok(old), Ok(new)] => [old, new],
        [Err(_), Err(_)] => return compare_manifests(earlier.clone(), job),
        _ => return vec![("an earlier run has no readable options".into(), String::new())],
    };
    let [mut before, now] = [earlier, job].map(Context::from_job);
    let now = now.unwrap_or_default().digests;
    // The earlier run may have recorded the value of a variable that is now passed on.
    old.execution.env.retain(|(name, value)| {
        let (key, state) = describe_passed(job, name, value);
        let is_same = now.get(&key) == Some(&compute_digest(&state));
        if let Some(before) = before.as_mut().filter(|_| is_same) {
            before.digests.insert(key, compute_digest(&state));
        }
        !is_same
    });
    let mut descriptions =
        Vec::from_iter(old.list_differences(&new).iter().map(|flag| format!("{flag} has changed")));
    for (name, value) in new.execution.env.iter().filter(|each| old.execution.env.contains(each)) {
        let is_text = |job: &Job| {
            let variable = find_variable(main_container(job), name);
            variable.is_some_and(|variable| variable.value == Some(escape(value)))
        };
        // Earlier releases passed on a placeholder as text.
        if is_text(earlier) && !is_text(job) {
            descriptions.push(format!("--env {name} has changed"));
        }
    }
    let mut commands = [&old, &new].map(CommandSpec::quote_command);
    // kubectl can create an edited copy that still has the options.
    if descriptions.is_empty()
        && old.command == new.command
        && Parameters::from_job(earlier) == Parameters::from_job(job)
    {
        commands = [earlier, job].map(|job| describe_command(main_container(job)));
    }
    if let [old, new] = commands
        && old != new
    {
        descriptions.push(format!("the command has changed\nbefore: {old}\nnow:    {new}"));
    }
    let links = read_relocation(job).links;
    if read_relocation(earlier).links != links {
        descriptions.push("the links that leave the upload have changed".into());
    }
    let is_unrecorded =
        is_generated_name(&old, &earlier.name_any()) || !earlier.owner_references().is_empty();
    let [old, new] = [old, new].map(remove_limits);
    let evidence = format!("{old:?} {new:?} {links:?}");
    let mut changes = Vec::from_iter(descriptions.into_iter().map(|text| (text, evidence.clone())));
    match before {
        Some(before) => changes.extend(compare_digests(&before.digests, &now)),
        None if is_unrecorded => changes.push((UNRECORDED.into(), evidence)),
        // The first release resumed without a record.
        None => {}
    }
    changes
}

fn compare_digests(
    before: &BTreeMap<String, u32>,
    now: &BTreeMap<String, u32>,
) -> Vec<(String, String)> {
    let mut changes = Vec::new();
    for name in BTreeSet::from_iter(before.keys().chain(now.keys())) {
        let digests = (before.get(name), now.get(name));
        if digests.0 != digests.1 {
            changes.push((format!("{name} has changed"), format!("{digests:?}")));
        }
    }
    changes
}

/// Like [`compare`], for the copy of a manifest. It has no options, but `--env` can change it.
fn compare_manifests(mut earlier: Job, job: &Job) -> Vec<(String, String)> {
    portability::restore(&mut earlier);
    let mut names = BTreeSet::new();
    for (old, new) in pod_spec(&earlier).containers.iter().zip(&pod_spec(job).containers) {
        // Variables with a source, such as the numbers of threads, can follow the limits.
        let literal = new.env.iter().flatten().filter(|variable| variable.value_from.is_none());
        let own = literal.map(|it| &it.name).filter(|name| !name.starts_with("PIECEWORK_"));
        names.extend(own.filter(|name| find_variable(old, name) != find_variable(new, name)));
    }
    let variables = names.iter().map(|name| (format!("--env {name} has changed"), String::new()));
    let [before, now] = [&earlier, job].map(|it| Context::from_job(it).unwrap_or_default().digests);
    variables.chain(compare_digests(&before, &now)).collect()
}

/// Keeps only the options that decide what an item computes.
fn remove_limits(options: CommandSpec) -> CommandSpec {
    let execution = ExecutionSpec { env: options.execution.env, ..ExecutionSpec::default() };
    CommandSpec { execution, policies: PolicySpec::default(), is_queued: false, ..options }
}
