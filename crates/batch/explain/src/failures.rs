//! Summarizes failed attempts and suggests how to run them again.

use piecework_api::{custom_owner::CustomOwner, gang};
use piecework_batch_api::{
    attempts::is_injected,
    extensions::{
        DEPENDENCIES_MET_CONDITION, DISABLED_DEVICES_ANNOTATION, JobExtensions,
        intervention::{ITEMS_CANCELLED_BY_ANNOTATION, format_by},
        reason::{CANCELLED, RUN_DEADLINE_EXCEEDED},
    },
    history::{Attempt, FailureGroup, JobOutcome, OutputState},
    items::{ItemIndexes, Parameters, steering},
    run_time::{self, DEFAULT_RUN_TIME_ANNOTATION, MAX_RUN_TIME_ANNOTATION},
    sweep::{Continuation, SweepStatus, find_manifests, uses_resume},
    variables::has_unreadable_input,
};

use crate::{
    Explanation, FailedItem, FailureSummary, JobSnapshot, JobState, RerunHint, scheduling, seccomp,
    text::{MAX_LISTED, count, format_bytes, format_list, neutralize, shorten, strip_styles},
};

/// Log lines shown for each group of failures.
pub const MAX_LOG_LINES: usize = 5;
/// Longer log lines and messages are cut.
const MAX_LINE_BYTES: usize = 300;
/// Longer inputs are cut in the text form.
const MAX_INPUT_BYTES: usize = 80;
/// A longer list of items gets a line for each, so that a terminal does not break their inputs.
const MAX_INLINE_BYTES: usize = 60;
const OOM_KILLED: &str = "OOMKilled";
const NO_SPARE_MEMORY_NOTE: &str =
    "The node had no more memory to spare. Reserve what an item needs with --memory.";
const UNREADABLE_INPUT_NOTE: &str = "The command had piped input, which could not reach its items, \
    so reading theirs fails, also in a rerun. Repeat it as `piecework run -i` to pass the input to \
    one item, with --each-line - to make an item of each line, or with </dev/null to give none.";
/// How a shell reports a program that SIGPIPE has ended.
const SIGPIPE_EXIT_CODE: i32 = 128 + 13;
const SIGPIPE_NOTE: &str = "Exit code 141 is SIGPIPE: a program wrote to a pipe whose reader, such \
    as head, had stopped. --shell sets pipefail, which makes that a failure. To allow it, write \
    `{ PROGRAM || [ $? = 141 ]; } | head`, or start the script with `set +o pipefail;` to count \
    only the last stage of each pipeline.";
const MEBIBYTE: u64 = 1 << 20;

pub fn explain(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    explanation.failures = snapshot.failures.iter().map(|g| summarize(snapshot, g)).collect();
    let cancelled = list_cancelled(snapshot);
    if !cancelled.is_empty() {
        let items = count(cancelled.len().into(), "item");
        let verb = if cancelled.len() == 1 { "was" } else { "were" };
        let list = shorten(&cancelled.to_string(), MAX_LINE_BYTES);
        let by = format_by(&snapshot.job.metadata, ITEMS_CANCELLED_BY_ANNOTATION);
        explanation.add_cause(CANCELLED, format!("{items} {verb} cancelled{by}: {list}"));
    }
    if let Some(cause) = gang::find_last_stop(&snapshot.job).and_then(|stop| stop.message.as_ref())
    {
        explanation.notes.push(format!("The whole gang was stopped because {cause}."));
    }
    if gang::is_finishing(&snapshot.job) {
        explanation.notes.push("Ranks that have succeeded count once the whole gang has.".into());
    }
    let has_output = |group: &FailureGroup| group.example.exit_code.is_some();
    if snapshot.failures.iter().any(has_output) {
        let target = format!("job/{}", snapshot.name());
        explanation.suggest(snapshot.format_command(&["logs", &target, "--failed"]));
    }
    if matches!(explanation.state, JobState::Failed | JobState::Cancelled | JobState::Interrupted) {
        suggest_rerun(snapshot, explanation);
    }
    explanation.notes.extend(describe_common_value(snapshot));
    explain_lost_items(snapshot, explanation);
    let is_sigpipe = |group: &FailureGroup| group.example.exit_code == Some(SIGPIPE_EXIT_CODE);
    if snapshot.is_from_options() && snapshot.failures.iter().any(is_sigpipe) {
        explanation.notes.push(SIGPIPE_NOTE.into());
    }
    let pod = snapshot.job.spec.as_ref().and_then(|spec| spec.template.spec.as_ref());
    let mut lines = snapshot.failures.iter().flat_map(|group| &group.last_lines);
    if pod.is_some_and(|pod| pod.containers.iter().any(has_unreadable_input))
        && lines.any(|line| line.contains("Bad file descriptor"))
    {
        explanation.notes.push(UNREADABLE_INPUT_NOTE.into());
    }
    let has_exhausted_node = |group: &FailureGroup| {
        group.example.reason == OOM_KILLED && group.example.memory_limit_bytes.is_none()
    };
    if snapshot.is_from_options() && snapshot.failures.iter().any(has_exhausted_node) {
        explanation.notes.push(NO_SPARE_MEMORY_NOTE.into());
    }
    let describe_denial = |group| seccomp::describe_denial(&snapshot.job, group);
    explanation.notes.extend(snapshot.failures.iter().find_map(describe_denial));
    for note in snapshot.failures.iter().filter_map(describe_device_remedy) {
        if !explanation.notes.contains(&note) {
            explanation.notes.push(note);
        }
    }
    match snapshot.record.as_ref().map(|record| record.dropped) {
        Some(dropped) if dropped != Default::default() => explanation.notes.push(format!(
            "History retention dropped {} and the output of {} more.",
            count(dropped.attempts, "attempt"),
            dropped.outputs
        )),
        None if snapshot.has_more_pods => {
            explanation.notes.push(format!("Only {} Pods were examined.", snapshot.pods.len()))
        }
        _ => {}
    }
}

/// Returns the failed items of the Job that were cancelled separately.
pub fn list_cancelled(snapshot: &JobSnapshot) -> ItemIndexes {
    let cancelled = steering::list_cancelled(&snapshot.job.metadata);
    ItemIndexes::failed(&snapshot.job).iter().filter(|index| cancelled.contains(*index)).collect()
}

/// Names a parameter value that separates the failed items from the successful ones.
fn describe_common_value(snapshot: &JobSnapshot) -> Option<String> {
    let SweepStatus { items, succeeded, failed, .. } =
        SweepStatus::from_job(&snapshot.job, JobOutcome::Active);
    let is_known = items? == succeeded + failed && items? == snapshot.inputs.len() as u64;
    let indexes = ItemIndexes::failed(&snapshot.job);
    if !is_known || succeeded == 0 || failed < 2 || u64::from(indexes.len()) != failed {
        return None;
    }
    let parameters = Parameters::from_job(&snapshot.job);
    let values = parameters.decode(snapshot.inputs.get(&indexes.last()?)?);
    let column = (0..values.len()).find(|&column| {
        snapshot.inputs.iter().all(|(index, line)| {
            (parameters.decode(line).get(column) == values.get(column)) == indexes.contains(*index)
        })
    })?;
    let name = parameters.names().get(column)?;
    let value = shorten(&values[column], MAX_INPUT_BYTES);
    Some(format!("All {failed} failed items have {name}={value}, and no other item does."))
}

fn explain_lost_items(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    if snapshot.lost_items.is_empty() {
        return;
    }
    let name = snapshot.name();
    let indexes = snapshot.lost_items.to_string();
    let items = count(snapshot.lost_items.len().into(), "successful item");
    let list = shorten(&indexes, MAX_LINE_BYTES);
    explanation.add_cause("OutputLost", format!("the output of {items} is gone: {list}"));
    explanation.suggest(match ItemIndexes::from_job(&snapshot.job) {
        Some(_) => snapshot.format_command(&["rerun", &name, "--index", &indexes]),
        None => snapshot.format_command(&["rerun", &name]),
    });
}

fn describe_device_remedy(group: &FailureGroup) -> Option<String> {
    let node = group.node.as_ref().filter(|_| !group.devices.is_empty())?;
    let working = group.selectable_devices.iter().filter_map(|name| name.split_once('='));
    let (kinds, names): (Vec<&str>, Vec<&str>) = working.unzip();
    if let Some(&kind) = kinds.first() {
        let names = names.join(",");
        return Some(match kind {
            "nvidia.com/gpu" => format!("To avoid that GPU, set CUDA_VISIBLE_DEVICES={names}"),
            "amd.com/gpu" => format!("To avoid that GPU, set ROCR_VISIBLE_DEVICES={names}"),
            _ => "To avoid that device, remove it from its CDI spec.".to_owned(),
        });
    }
    Some(format!(
        "An administrator can take a faulty device out of service: kubectl annotate node {node} \
         {DISABLED_DEVICES_ANNOTATION}={}",
        group.devices.join(",")
    ))
}

fn summarize(snapshot: &JobSnapshot, group: &FailureGroup) -> FailureSummary {
    let example = &group.example;
    let parameters = Parameters::from_job(&snapshot.job);
    let find_input = |index: u32| {
        let own = example.input.as_ref().filter(|_| example.index == Some(index));
        snapshot.inputs.get(&index).or(own).map(|input| parameters.describe(input))
    };
    let items: Vec<FailedItem> =
        group.indexes.iter().map(|&index| FailedItem { index, input: find_input(index) }).collect();
    let cause = describe_cause(snapshot, example);
    let labels: Vec<String> = items.iter().take(MAX_LISTED).map(format_item).collect();
    let list = format_list(&labels, group.items);
    let subject = match items.is_empty() {
        true => count(group.attempts, "attempt"),
        false => count(group.items, "item"),
    };
    let mut message = format!("{subject} failed with {cause}");
    if items.is_empty() && !snapshot.is_from_options() {
        message += &format!(": pod/{}", example.pod);
    } else if !items.is_empty() && list.len() <= MAX_INLINE_BYTES {
        message += &format!(": {} {list}", if group.items == 1 { "index" } else { "indexes" });
    }
    if let Some(node) = &group.node {
        message += &match group.devices.join(", ").as_str() {
            "" => format!("; all on node {node}, while other nodes had successes"),
            devices => {
                format!("; all on {devices} of node {node}, while other devices had successes")
            }
        };
    }
    if group.is_remainder && group.attempts > 1 {
        message += "; their errors may differ";
    }
    // The node's message would repeat `--timeout` in the terms of Pods.
    let is_timeout = example.reason == "DeadlineExceeded" && snapshot.is_from_options();
    let detail = if is_timeout { "" } else { example.message.trim() };
    let job_message = snapshot.find_failure().and_then(|failure| failure.message.as_deref());
    if !detail.is_empty() && !job_message.is_some_and(|text| text.ends_with(detail)) {
        message += &format!("; {}", shorten(detail, MAX_LINE_BYTES));
    }
    message += match example.output {
        OutputState::Dropped => "; retention dropped the output",
        OutputState::Lost => "; the output was lost",
        OutputState::Unreported if example.started_at.is_some() => "; no output was reported",
        _ => "",
    };
    // Only the line breaks that are added below may reach the terminal.
    message = neutralize(&message);
    if list.len() > MAX_INLINE_BYTES {
        let lines = Vec::from_iter(labels.iter().map(|label| format!("\n  {}", neutralize(label))));
        message += &format!(":{}", format_list(&lines, group.items).replace(" \n", "\n"));
    }
    let last_lines = &group.last_lines[group.last_lines.len().saturating_sub(MAX_LOG_LINES)..];
    let clean = |line: &String| clean_log_line(line);
    let mut last_lines: Vec<String> = last_lines.iter().map(clean).collect();
    // A stack trace, or stdout that was flushed at exit, can follow the error.
    if let Some(error) = group.error_line.as_ref().map(clean)
        && !last_lines.contains(&error)
    {
        last_lines = [vec![error, "...".to_owned()], last_lines].concat();
    }
    FailureSummary {
        reason: example.reason.clone(),
        exit_code: example.exit_code,
        message,
        attempts: group.attempts,
        item_count: group.items,
        items,
        pod: example.pod.clone(),
        last_lines,
    }
}

/// Returns what a terminal would have shown of a log line.
pub fn clean_log_line(line: &str) -> String {
    // A progress bar redraws its line after each carriage return.
    let plain = strip_styles(line);
    neutralize(&shorten(plain.trim_end().rsplit('\r').next().unwrap_or_default(), MAX_LINE_BYTES))
}

pub fn format_item(item: &FailedItem) -> String {
    match &item.input {
        Some(input) => format!("{} ({})", item.index, shorten(input, MAX_INPUT_BYTES)),
        None => item.index.to_string(),
    }
}

fn describe_cause(snapshot: &JobSnapshot, attempt: &Attempt) -> String {
    let mut details = Vec::from_iter(attempt.exit_code.map(|code| format!("exit code {code}")));
    let pod = snapshot.job.spec.as_ref().and_then(|spec| spec.template.spec.as_ref());
    if pod.is_some_and(|pod| pod.containers.len() > 1 || pod.init_containers.is_some())
        || (attempt.exit_code.is_some() && is_injected(&snapshot.job, &attempt.container))
    {
        details.push(format!("container {}", attempt.container));
    }
    match attempt.reason.as_str() {
        "" | "Error" if attempt.exit_code.is_some() => return details.join(" in "),
        OOM_KILLED => {
            let sizes =
                [("memory limit", attempt.memory_limit_bytes), ("peak", attempt.peak_memory_bytes)];
            for (label, bytes) in sizes {
                details.extend(bytes.map(|bytes| format!("{label} {}", format_bytes(bytes))));
            }
        }
        // An earlier run of the sweep may have had another limit.
        "DeadlineExceeded" if !is_from_earlier_run(snapshot, attempt) => {
            let limit = find_reached_timeout(snapshot, attempt);
            let is_default = find_run_time(snapshot, DEFAULT_RUN_TIME_ANNOTATION).is_some()
                && steering::find_annotated_timeout(&snapshot.job.metadata).is_none();
            let name = match (is_default, snapshot.is_from_options()) {
                (true, _) => "the policy's default run time of",
                (false, true) => "--timeout",
                (false, false) => "timeout",
            };
            details.extend(limit.map(|seconds| format!("{name} {seconds}s")));
        }
        _ => {}
    }
    if details.is_empty() {
        return attempt.reason.clone();
    }
    format!("{} ({})", attempt.reason, details.join(", "))
}

/// Returns the seconds in one of the Job's run time annotations.
fn find_run_time(snapshot: &JobSnapshot, annotation: &str) -> Option<u64> {
    let text = snapshot.job.metadata.annotations.as_ref()?.get(annotation)?;
    run_time::parse(text).map(i64::unsigned_abs)
}

/// Returns the Job's timeout in seconds, unless it was raised after it had stopped `attempt`.
fn find_reached_timeout(snapshot: &JobSnapshot, attempt: &Attempt) -> Option<u64> {
    let limit = steering::find_timeout(&snapshot.job)?.as_secs();
    // Either time can be rounded to a second.
    let lifetime = attempt.finished_at.as_second() - attempt.created_at.as_second() + 2;
    (lifetime.unsigned_abs() >= limit).then_some(limit)
}

fn is_from_earlier_run(snapshot: &JobSnapshot, attempt: &Attempt) -> bool {
    let created = snapshot.job.metadata.creation_timestamp.as_ref();
    Continuation::from_job(&snapshot.job).previous.is_some()
        && created.is_some_and(|created| attempt.created_at < created.0)
}

fn suggest_rerun(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    if let Some(owner) = CustomOwner::from_metadata(&snapshot.job.metadata) {
        explanation.notes.push(format!("The operator of {owner} decides whether it runs again."));
        return explanation
            .suggest(snapshot.format_command(&["describe", &owner.qualified_name()]));
    }
    let examples = |reason: &'static str| {
        let examples = snapshot.failures.iter().map(|group| &group.example);
        examples.filter(move |example| example.reason == reason)
    };
    // Where a limit is enforced by sampling, the peak can be far above it.
    let find_need = |example: &Attempt| {
        Some(example.memory_limit_bytes?.max(example.peak_memory_bytes.unwrap_or(0)))
    };
    let memory = examples(OOM_KILLED).filter_map(find_need).max();
    let memory = memory.map(|limit| match limit.div_ceil(MEBIBYTE) * 2 {
        mebibytes if mebibytes % 1024 == 0 => format!("{}Gi", mebibytes / 1024),
        mebibytes => format!("{mebibytes}Mi"),
    });
    let timeout = examples("DeadlineExceeded").next().and_then(|example| {
        let seconds = find_reached_timeout(snapshot, example)?;
        let max = find_run_time(snapshot, MAX_RUN_TIME_ANNOTATION).unwrap_or(u64::MAX);
        if seconds >= max {
            let note =
                format!("Only an administrator can allow more than {max}s in this namespace.");
            explanation.notes.push(note);
        }
        Some(format!("{}s", seconds.saturating_mul(2).min(max)))
    });
    let memory = scheduling::suggest_request(snapshot, "memory").or(memory);
    let cpus = scheduling::suggest_request(snapshot, "cpu");
    note_unmet_dependencies(snapshot, explanation);
    let reason = snapshot.find_failure().and_then(|failure| failure.reason.as_deref());
    let run_deadline = (JobExtensions::from_job(&snapshot.job).run_deadline)
        .filter(|_| reason == Some(RUN_DEADLINE_EXCEEDED))
        .map(|limit| format!("{}s", limit.as_secs().max(1).saturating_mul(2)));
    let mut options = Vec::new();
    for (flag, value) in [
        ("--cpus", &cpus),
        ("--memory", &memory),
        ("--timeout", &timeout),
        ("--run-deadline", &run_deadline),
    ] {
        options.extend(value.iter().flat_map(|value| [flag, value]));
    }
    if uses_resume(&snapshot.job) {
        // `rerun` would not notice that a fix has made the other results stale.
        let options = [&["--resume"], &options[..]].concat().join(" ");
        explanation.notes.push(format!("To continue, repeat the command with {options}."));
    } else if find_manifests(&snapshot.job).is_some_and(|paths| paths.is_empty()) {
        explanation.notes.push("To try again, repeat the `piecework run` command.".into());
    } else {
        let name = snapshot.name();
        let arguments = [&["rerun", &name, "--failed"], &options[..]].concat();
        explanation.suggest(snapshot.format_command(&arguments));
    }
    let [cpus, memory] =
        [cpus, memory].map(|amount| amount.filter(|text| text != scheduling::UNKNOWN_AMOUNT));
    explanation.rerun = Some(RerunHint { cpus, memory, timeout });
}

fn note_unmet_dependencies(snapshot: &JobSnapshot, explanation: &mut Explanation) {
    let dependencies = JobExtensions::from_job(&snapshot.job).dependencies;
    let names: Vec<String> = dependencies.into_iter().map(|dependency| dependency.name).collect();
    if !names.is_empty() && snapshot.find_condition(DEPENDENCIES_MET_CONDITION).is_none() {
        let names = format_list(&names, names.len() as u64);
        explanation.notes.push(format!("A rerun still depends on {names}."));
    }
}
