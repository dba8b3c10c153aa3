//! Which fields this version honours. Every field is honoured or refused: a field (or value) in the table of refusals gives a Forbidden
//! error that names it. `JOB`, `POD` and the two lists of honoured fields are data, for `docs/compat.md` and its test to read.
//!
//! In: a Job, CronJob or Pod. Out: Forbidden errors, one per refused field. Never: a rule of the API itself (that is `validation`), never a
//! silent drop. Single rows go away as features arrive. Accepted without effect, because nothing could differ: `ports` without a host port
//! (information only, as in the API).

mod rows;
mod tree;

pub use rows::{CLAIM, HONOURED_JOB, HONOURED_POD, JOB, POD, SAFE_SYSCTLS, SERVICE, VOLUME};

use crate::{kind::Kind, pod::APP_ARMOR_OF_CONTAINER, status::FieldError};
use piecework_json::Value;
use std::sync::LazyLock;
use tree::Tree;

/// One refusal.
#[derive(Debug, Clone, Copy)]
pub struct Refusal {
    /// Below the Job's or Pod's `spec`; `[]` goes through a list, as in `containers[].tty`. `containers[]` stands for the
    /// other lists of containers too.
    pub pattern: &'static str,
    /// Which values are refused.
    pub when: When,
    /// Completes the sentence "piecework ...".
    pub say: &'static str,
}

/// The condition of a refusal.
#[derive(Debug, Clone, Copy)]
pub enum When {
    /// Anything but null.
    Present,
    /// Anything but null, "", [], {} and false; a number always counts.
    Set,
    /// Only `false`.
    False,
    /// A text outside the list; "" is always fine.
    Other(&'static [&'static str]),
    /// A kernel parameter outside the list; sysctl(8) takes `/` for `.` too.
    OtherSysctl(&'static [&'static str]),
    /// A map with a resource outside the list: each such resource is named. Resources of others, such as `example.com/gpu`, are always
    /// fine: a Node's status says how many it has, and the scheduler counts them.
    ResourcesOther(&'static [&'static str]),
}

static OF_JOBS: LazyLock<Tree> = LazyLock::new(|| Tree::of(JOB));
static OF_PODS: LazyLock<Tree> = LazyLock::new(|| Tree::of(POD));
static OF_CLAIMS: LazyLock<Tree> = LazyLock::new(|| Tree::of(CLAIM));
static OF_VOLUMES: LazyLock<Tree> = LazyLock::new(|| Tree::of(VOLUME));
static OF_SERVICES: LazyLock<Tree> = LazyLock::new(|| Tree::of(SERVICE));

/// What this version does not run of a Job, the Jobs of a CronJob, or a Pod; empty for other kinds.
pub fn refusals(kind: &Kind, object: &Value) -> Vec<FieldError> {
    (kind.strategy.check_supported)(object)
}

pub(crate) fn check_job(object: &Value) -> Vec<FieldError> {
    check_job_spec(&object["spec"], "spec")
}

pub(crate) fn check_cron_job(object: &Value) -> Vec<FieldError> {
    check_job_spec(&object["spec"]["jobTemplate"]["spec"], "spec.jobTemplate.spec")
}

pub(crate) fn check_pod(object: &Value) -> Vec<FieldError> {
    refusals_of_pod(&object["spec"]).into_iter().chain(profiles_by_annotation(object, "metadata")).collect()
}

pub(crate) fn check_claim(object: &Value) -> Vec<FieldError> {
    OF_CLAIMS.refusals(&object["spec"], "spec")
}

pub(crate) fn check_volume(object: &Value) -> Vec<FieldError> {
    OF_VOLUMES.refusals(&object["spec"], "spec")
}

pub(crate) fn check_service(object: &Value) -> Vec<FieldError> {
    OF_SERVICES.refusals(&object["spec"], "spec")
}

fn check_job_spec(spec: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = OF_JOBS.refusals(spec, path);
    errors.extend(check_pod_template(&spec["template"], &format!("{path}.template")));
    errors
}

fn check_pod_template(template: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = OF_PODS.refusals(&template["spec"], &format!("{path}.spec"));
    errors.extend(profiles_by_annotation(template, &format!("{path}.metadata")));
    errors
}

/// The same of a Pod's `spec` alone.
pub fn refusals_of_pod(spec: &Value) -> Vec<FieldError> {
    OF_PODS.refusals(spec, "spec")
}

/// Before there was a field, an annotation named a container's AppArmor profile. Whoever has written one of their own counts on it.
fn profiles_by_annotation(pod: &Value, path: &str) -> Vec<FieldError> {
    let annotations = crate::meta::annotations(pod).into_iter().flatten();
    let is_own = |profile: &Value| profile.as_str().is_some_and(|profile| profile.starts_with("localhost/"));
    let own = annotations.filter(|(key, profile)| key.starts_with(APP_ARMOR_OF_CONTAINER) && is_own(profile));
    own.map(|(key, _)| FieldError::forbidden(format!("{path}.annotations[{key}]"), format!("piecework {}", rows::NO_APP_ARMOR))).collect()
}

impl Refusal {
    fn check(&self, value: &Value, path: &str, mut refuse: impl FnMut(FieldError)) {
        let mut refuse = |path: &str| refuse(FieldError::forbidden(path, format!("piecework {}", self.say)));
        let text = value.as_str().unwrap_or("");
        let refused = match self.when {
            When::Present => !value.is_null(),
            When::Set => is_set(value),
            When::False => *value == false,
            When::Other(allowed) => !text.is_empty() && !allowed.contains(&text),
            When::OtherSysctl(allowed) => !text.is_empty() && !allowed.contains(&&*text.replace('/', ".")),
            When::ResourcesOther(allowed) => {
                let fine = |name: &str| allowed.contains(&name) || (name.contains('/') && !name.contains("kubernetes.io/"));
                for (key, _) in value.as_object().into_iter().flatten().filter(|(key, _)| !fine(key)) {
                    refuse(&format!("{path}[{key}]"));
                }
                false
            }
        };
        if refused {
            refuse(path);
        }
    }
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::Bool(true) | Value::Number(_) => true,
        Value::String(text) => !text.is_empty(),
        Value::Array(list) => !list.is_empty(),
        Value::Object(map) => !map.is_empty(),
    }
}

#[cfg(test)]
mod tests;
