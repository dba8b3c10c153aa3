//! Compares the commands or manifests of two runs, and what they use of the caller's shell.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::items::Parameters;

use crate::{
    command::{
        describe_command,
        files::read_relocation,
        portability,
        spec::{CommandSpec, ExecutionSpec, PolicySpec},
    },
    object::{
        access::{find_variable, main_container, pod_spec},
        fields::escape,
    },
    verdict::{
        changes::compute_digest,
        context::{Context, describe_passed},
    },
};

/// Begins the description of a change of the command's words.
pub(super) const NEW_COMMAND: &str = "the command has changed";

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
        descriptions.push(format!("{NEW_COMMAND}\nbefore: {old}\nnow:    {new}"));
    }
    let links = read_relocation(job).links;
    if read_relocation(earlier).links != links {
        descriptions.push("the links that leave the upload have changed".into());
    }
    let [old, new] = [old, new].map(remove_limits);
    let evidence = format!("{old:?} {new:?} {links:?}");
    let mut changes = Vec::from_iter(descriptions.into_iter().map(|text| (text, evidence.clone())));
    // Earlier releases have no record of some runs.
    changes.extend(before.iter().flat_map(|before| compare_digests(&before.digests, &now)));
    changes
}

fn compare_digests(
    before: &BTreeMap<String, u32>,
    now: &BTreeMap<String, u32>,
) -> Vec<(String, String)> {
    let mut changes = Vec::new();
    for name in BTreeSet::from_iter(before.keys().chain(now.keys())) {
        let digests = (before.get(name), now.get(name));
        // Earlier releases have digests of dependencies, which are compared in another way.
        if digests.0 != digests.1 && !name.starts_with("job/") {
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
    let [mut before, mut now] =
        [&earlier, job].map(|it| Context::from_job(it).unwrap_or_default().digests);
    // Earlier releases have recorded less.
    now.retain(|name, _| before.contains_key(name));
    before.retain(|name, _| now.contains_key(name));
    variables.chain(compare_digests(&before, &now)).collect()
}

/// Keeps only the options that decide what an item computes.
fn remove_limits(options: CommandSpec) -> CommandSpec {
    let execution = ExecutionSpec { env: options.execution.env, ..ExecutionSpec::default() };
    CommandSpec { execution, policies: PolicySpec::default(), is_queued: false, ..options }
}
