//! Decides when to run the `--on-failure` command of a Job (spec/extensions.md).
//!
//! The command is a Job of its own, whose name follows from the failed Job's UID, so it is created
//! once. As with a webhook, a finalizer keeps the failed Job until its status shows the result.

#[cfg(test)]
mod tests;

use jiff::Timestamp;
use k8s_openapi::{
    api::batch::v1::{Job, JobCondition},
    apimachinery::pkg::apis::meta::v1::Time,
};
use piecework_api::{
    names,
    text::{hash, truncate},
    time::truncate_to_seconds,
};
use piecework_batch_api::{
    extensions::{
        COMMAND_ANNOTATION, FAIL_STOPPED_PODS_ANNOTATION, NOTICE_DELIVERED_CONDITION,
        NOTICE_FINALIZER, Notice, UMASK_ANNOTATION, reason::CANCELLED,
    },
    host_process::{self, BASH, CALLER_VARIABLE, VARIABLES_KEY},
    sweep::{COMMAND_LINE_ANNOTATION, Continuation, DIRECTORY_ANNOTATION},
};
use serde_json::{Value, json};

use crate::{
    gc::FOREGROUND_FINALIZER,
    job::conditions::{self, COMPLETE, FAILED},
    ownership,
};

/// The length to which the command's input is cut. It travels in an environment variable.
pub const MAX_INPUT_BYTES: usize = 64 << 10;
/// The reason of the condition if the command was started and did not succeed.
pub const FAILED_REASON: &str = "NoticeFailed";

/// The part of the failed Job's name that leaves room for the suffix.
const MAX_BASE_BYTES: usize = 50;
/// The shell never parses the value of a variable, so the input stays data.
///
/// A missing directory may be the very failure to report. A deleted one then stands in for it,
/// because in any other, relative paths would mean the wrong files.
const SCRIPT: &str = r#"cd "$1" || { cd "$(mktemp -d)" && rmdir "$PWD"; } || exit
printf %s "$PIECEWORK_WHY" | { unset PIECEWORK_WHY; exec "${@:2}"; }"#;

/// The next step for a Job that has a notice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoticeAction {
    AddFinalizer,
    /// Conditional on the resourceVersion, since the Job may be failing concurrently.
    RemoveFinalizer,
    /// Create the Job of [`build_job`], then record [`NoticeState::Running`].
    Create(Notice),
    Record(NoticeState),
}

/// What has become of a notice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoticeState {
    Running,
    Delivered,
    Failed,
    /// Its Job was deleted or orphaned before it ended.
    Deleted,
    /// Its Job could not be created, for this reason.
    Refused(String),
}

/// Returns whether the Job must not start yet because it lacks the finalizer.
pub fn needs_finalizer(job: &Job) -> bool {
    job.metadata.deletion_timestamp.is_none()
        && !ownership::has_finalizer(&job.metadata, NOTICE_FINALIZER)
        && !conditions::is_finished(job)
        && Notice::from_job(job).is_some()
}

/// Returns whether the Job has failed, and its notice has yet to start or end.
pub fn is_due(job: &Job) -> bool {
    let failure = job.status.as_ref().and_then(|status| conditions::find_true(status, FAILED));
    ownership::has_finalizer(&job.metadata, NOTICE_FINALIZER)
        && failure.is_some_and(|failure| failure.reason.as_deref() != Some(CANCELLED))
        // This deletes its Pods, which counts as a failure, and would delete the notice too.
        && !ownership::has_finalizer(&job.metadata, FOREGROUND_FINALIZER)
        && find_condition(job).is_none_or(|condition| condition.status == "Unknown")
}

/// Returns the next step, or `None` if there is none until either Job changes. If [`is_due`],
/// `named` must be the current Job with the name of [`format_name`].
pub fn decide(job: &Job, named: Option<&Job>) -> Option<NoticeAction> {
    if !ownership::has_finalizer(&job.metadata, NOTICE_FINALIZER) {
        return needs_finalizer(job).then_some(NoticeAction::AddFinalizer);
    }
    let Some(notice) = Notice::from_job(job).filter(|_| is_due(job)) else {
        let is_over = conditions::is_finished(job) || job.metadata.deletion_timestamp.is_some();
        return is_over.then_some(NoticeAction::RemoveFinalizer);
    };
    let is_own = |other: &&Job| {
        ownership::controller(&other.metadata)
            .is_some_and(|owner| owner.uid == ownership::uid(&job.metadata))
    };
    let was_created = find_condition(job).is_some();
    let state = match named.filter(is_own) {
        Some(own) if conditions::is_finished(own) => {
            match own.status.as_ref().and_then(|status| conditions::find_true(status, COMPLETE)) {
                Some(_) => NoticeState::Delivered,
                None => NoticeState::Failed,
            }
        }
        Some(_) if was_created => return None,
        Some(_) => NoticeState::Running,
        None if was_created => NoticeState::Deleted,
        None if named.is_some() => NoticeState::Refused("another Job has that name".into()),
        None => return Some(NoticeAction::Create(notice)),
    };
    Some(NoticeAction::Record(state))
}

/// Returns the condition that shows the state of the Job's notice.
pub fn find_condition(job: &Job) -> Option<&JobCondition> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == NOTICE_DELIVERED_CONDITION)
}

/// Returns the condition for `state`. Its reason and message also form the Event.
pub fn build_condition(job: &Job, state: &NoticeState, now: Timestamp) -> JobCondition {
    let (status, reason, outcome) = match state {
        NoticeState::Running => ("Unknown", "NoticeCreated", "was submitted".into()),
        NoticeState::Delivered => ("True", "NoticeDelivered", "succeeded".into()),
        NoticeState::Failed => ("False", FAILED_REASON, "failed".into()),
        NoticeState::Deleted => ("False", "NoticeDeleted", "was deleted or orphaned".into()),
        NoticeState::Refused(cause) => {
            ("False", "NoticeRefused", format!("could not be created: {cause}"))
        }
    };
    let time = Some(Time(truncate_to_seconds(now)));
    JobCondition {
        type_: NOTICE_DELIVERED_CONDITION.into(),
        status: status.into(),
        reason: Some(reason.into()),
        message: Some(format!("The --on-failure command, job/{}, {outcome}", format_name(job))),
        last_probe_time: time.clone(),
        last_transition_time: time,
    }
}

/// Returns the name of the Job that runs the notice of `failed`, such as `backup-notice-x7k2p`.
pub fn format_name(failed: &Job) -> String {
    let name = failed.metadata.name.as_deref().unwrap_or("job");
    let base = truncate(name, MAX_BASE_BYTES).trim_end_matches(['-', '.']);
    let [suffix @ .., _, _, _] = hash(ownership::uid(&failed.metadata).as_bytes()).to_le_bytes();
    names::generate(&format!("{base}-notice-"), suffix)
}

/// Builds the `--host` Job that runs `notice` with `input` as its standard input.
///
/// It requests no resources, so that it does not queue, and is owned by `failed`, from which it
/// inherits its submitter.
pub fn build_job(failed: &Job, notice: &Notice, input: &str) -> Value {
    // Protects a value from the expansion of `$(NAME)`.
    let escape = |text: &str| text.replace('$', "$$");
    let sweep = Continuation::from_job(failed).name;
    let mut variables = vec![
        json!({"name": "PIECEWORK_FAILED_JOB", "value": escape(&sweep)}),
        json!({"name": "PIECEWORK_WHY", "value": escape(truncate(input, MAX_INPUT_BYTES))}),
    ];
    if let Some(secret) = &notice.secret {
        let source = json!({"secretKeyRef": {"name": secret, "key": VARIABLES_KEY}});
        variables.push(json!({"name": CALLER_VARIABLE, "valueFrom": source}));
    }
    // With `-p`, this shell passes on the caller's functions and options without using them.
    let launcher = ["bash", "--norc", "-p", "-c", SCRIPT, "bash", &notice.directory];
    let command = [&launcher, BASH, &[&notice.command]].concat();
    let pod = json!({
        "restartPolicy": "Never",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "hostNetwork": true,
        "hostPID": true,
        "hostIPC": true,
        "nodeSelector": {"kubernetes.io/hostname": notice.node},
        "terminationGracePeriodSeconds": 10,
        "securityContext": {
            "runAsUser": notice.uid,
            "runAsGroup": notice.gid,
            "supplementalGroups": notice.groups,
            "supplementalGroupsPolicy": "Strict",
        },
        "containers": [{
            // A container with the name of the failed one would count as another attempt of it.
            "name": "notice",
            "image": host_process::IMAGE,
            "imagePullPolicy": "IfNotPresent",
            "command": Vec::from_iter(command.into_iter().map(escape)),
            "workingDir": "/",
            "env": variables,
        }],
    });
    let annotations = json!({
        COMMAND_ANNOTATION: "true",
        FAIL_STOPPED_PODS_ANNOTATION: "true",
        UMASK_ANNOTATION: format!("{:03o}", notice.umask),
        COMMAND_LINE_ANNOTATION: notice.command,
        DIRECTORY_ANNOTATION: notice.directory,
    });
    let owner = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "name": failed.metadata.name,
        "uid": failed.metadata.uid,
        "controller": true,
    });
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": format_name(failed),
            "namespace": failed.metadata.namespace,
            "labels": {"app.kubernetes.io/managed-by": "piecework"},
            "annotations": annotations,
            "ownerReferences": [owner],
        },
        "spec": {
            "completions": 1,
            "backoffLimit": 0,
            "podReplacementPolicy": "Failed",
            "template": {"spec": pod},
        },
    })
}
