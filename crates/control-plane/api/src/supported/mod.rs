//! Rejects valid Kubernetes fields that piecework does not implement.
//!
//! Every Job and Pod field is either supported or produces a `Forbidden` error that names it. The
//! tables are public so that `docs/reference/fields.md` can be generated from them. Purely
//! informational fields, such as `ports` without a host port, are accepted.

mod migration;
mod rows;
mod tree;

use std::sync::LazyLock;

pub use migration::remove_ignored_fields;
use piecework_json::Value;
pub use rows::{CLAIM, JOB, POD, SAFE_SYSCTLS, SERVICE, SUPPORTED_FIELDS, VOLUME};
use tree::RestrictionTree;

use crate::{
    kind::Kind, pod::APP_ARMOR_ANNOTATION_PREFIX, reserved::HOST_PROCESS_IMAGE, status::FieldError,
};

/// A rule that rejects an unsupported field or value.
#[derive(Debug, Clone, Copy)]
pub struct Restriction {
    /// Field path relative to `spec`. `[]` matches each list item, and `containers[]` also covers
    /// init and ephemeral containers.
    pub pattern: &'static str,
    /// The values that are rejected.
    pub when: RejectWhen,
    /// Completes the sentence "piecework ...".
    pub message: &'static str,
}

/// The condition under which a field is rejected. In a list, a final `*` matches any suffix.
#[derive(Debug, Clone, Copy)]
pub enum RejectWhen {
    /// Anything but null.
    Present,
    /// Anything but null, `""`, `[]`, `{}` and `false`. Zero counts as set.
    Set,
    /// A non-empty string that is not in the list.
    NotIn(&'static [&'static str]),
    /// A sysctl name that is not in the list. As in sysctl(8), `/` is equivalent to `.`.
    SysctlNotIn(&'static [&'static str]),
    /// Each resource that is not in the list. Extended resources such as `example.com/gpu` are
    /// always allowed, because the scheduler counts them against node capacity.
    ResourceNotIn(&'static [&'static str]),
}

const JOB_SPEC: &str = "io.k8s.api.batch.v1.JobSpec";
const POD_SPEC: &str = "io.k8s.api.core.v1.PodSpec";

static JOB_RULES: LazyLock<RestrictionTree> =
    LazyLock::new(|| RestrictionTree::new(JOB).allow_only(SUPPORTED_FIELDS, JOB_SPEC));
static GANG_RULES: LazyLock<RestrictionTree> = LazyLock::new(|| RestrictionTree::new(rows::GANG));
static POD_RULES: LazyLock<RestrictionTree> =
    LazyLock::new(|| RestrictionTree::new(POD).allow_only(SUPPORTED_FIELDS, POD_SPEC));
static HOST_PROCESS_RULES: LazyLock<RestrictionTree> =
    LazyLock::new(|| RestrictionTree::new(rows::HOST_PROCESS));
static CLAIM_RULES: LazyLock<RestrictionTree> = LazyLock::new(|| RestrictionTree::new(CLAIM));
static VOLUME_RULES: LazyLock<RestrictionTree> = LazyLock::new(|| RestrictionTree::new(VOLUME));
static SERVICE_RULES: LazyLock<RestrictionTree> = LazyLock::new(|| RestrictionTree::new(SERVICE));

/// Returns an error for each unsupported field of the object.
pub fn check_object(kind: &Kind, object: &Value) -> Vec<FieldError> {
    (kind.strategy.check_supported)(object)
}

pub(crate) fn check_job(object: &Value) -> Vec<FieldError> {
    check_job_spec(&object["spec"], "spec")
}

pub(crate) fn check_cron_job(object: &Value) -> Vec<FieldError> {
    check_job_spec(&object["spec"]["jobTemplate"]["spec"], "spec.jobTemplate.spec")
}

pub(crate) fn check_workload(object: &Value) -> Vec<FieldError> {
    check_pod_template(&object["spec"]["template"], "spec.template")
}

pub(crate) fn check_stateful_set(object: &Value) -> Vec<FieldError> {
    let mut errors = check_workload(object);
    let claims = object["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten();
    for (index, claim) in claims.enumerate() {
        let path = format!("spec.volumeClaimTemplates[{index}].spec");
        errors.extend(CLAIM_RULES.check(&claim["spec"], &path));
    }
    errors
}

pub(crate) fn check_pod(object: &Value) -> Vec<FieldError> {
    check_pod_spec(&object["spec"])
        .into_iter()
        .chain(check_app_armor_annotations(object, "metadata"))
        .collect()
}

pub(crate) fn check_claim(object: &Value) -> Vec<FieldError> {
    CLAIM_RULES.check(&object["spec"], "spec")
}

pub(crate) fn check_volume(object: &Value) -> Vec<FieldError> {
    let spec = &object["spec"];
    let mut errors = VOLUME_RULES.check(spec, "spec");
    if is_set(&spec["mountOptions"]) && spec["nfs"].is_null() {
        let message = "piecework supports mount options only for nfs volumes";
        errors.push(FieldError::forbidden("spec.mountOptions", message));
    }
    errors
}

pub(crate) fn check_service(object: &Value) -> Vec<FieldError> {
    SERVICE_RULES.check(&object["spec"], "spec")
}

fn check_job_spec(spec: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = JOB_RULES.check(spec, path);
    if !spec["scheduling"]["schedulingPolicy"]["gang"].is_null() {
        errors.extend(GANG_RULES.check(spec, path));
    }
    errors.extend(check_pod_template(&spec["template"], &format!("{path}.template")));
    errors
}

fn check_pod_template(template: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = check_pod_fields(&template["spec"], &format!("{path}.spec"));
    errors.extend(check_app_armor_annotations(template, &format!("{path}.metadata")));
    errors
}

/// Returns an error for each unsupported field of a Pod's `spec`.
pub fn check_pod_spec(spec: &Value) -> Vec<FieldError> {
    check_pod_fields(spec, "spec")
}

fn check_pod_fields(spec: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = POD_RULES.check(spec, path);
    let lists =
        ["containers", "initContainers", "ephemeralContainers"].map(|list| spec[list].as_array());
    if lists
        .into_iter()
        .flatten()
        .flatten()
        .any(|container| container["image"] == HOST_PROCESS_IMAGE)
    {
        errors.extend(HOST_PROCESS_RULES.check(spec, path));
        // With the host's namespaces declared, any Pod Security admission treats it as privileged.
        for (field, required) in [
            ("hostNetwork", true),
            ("hostPID", true),
            ("hostIPC", true),
            ("automountServiceAccountToken", false),
        ] {
            if spec[field].as_bool() != Some(required) {
                let message = format!("piecework needs this to be {required} for a host process");
                errors.push(FieldError::forbidden(format!("{path}.{field}"), message));
            }
        }
    }
    errors
}

/// Rejects custom AppArmor profiles set through the legacy annotation, since their users rely on
/// them being enforced.
fn check_app_armor_annotations(pod: &Value, path: &str) -> Vec<FieldError> {
    let annotations = crate::meta::annotations(pod).into_iter().flatten();
    let is_custom =
        |profile: &Value| profile.as_str().is_some_and(|profile| profile.starts_with("localhost/"));
    let custom = annotations.filter(|(key, profile)| {
        key.starts_with(APP_ARMOR_ANNOTATION_PREFIX) && is_custom(profile)
    });
    custom
        .map(|(key, _)| {
            FieldError::forbidden(
                format!("{path}.annotations[{key}]"),
                format!("piecework {}", rows::NO_APP_ARMOR),
            )
        })
        .collect()
}

impl Restriction {
    fn check(&self, value: &Value, path: &str, mut reject: impl FnMut(FieldError)) {
        let mut reject =
            |path: &str| reject(FieldError::forbidden(path, format!("piecework {}", self.message)));
        let text = value.as_str().unwrap_or("");
        let rejected = match self.when {
            RejectWhen::Present => !value.is_null(),
            RejectWhen::Set => is_set(value),
            RejectWhen::NotIn(allowed) => !text.is_empty() && !is_listed(allowed, text),
            RejectWhen::SysctlNotIn(allowed) => {
                !text.is_empty() && !allowed.contains(&&*text.replace('/', "."))
            }
            RejectWhen::ResourceNotIn(allowed) => {
                let is_allowed = |name: &str| {
                    is_listed(allowed, name)
                        || (name.contains('/') && !name.contains("kubernetes.io/"))
                };
                for (key, _) in
                    value.as_object().into_iter().flatten().filter(|(key, _)| !is_allowed(key))
                {
                    reject(&format!("{path}[{key}]"));
                }
                false
            }
        };
        if rejected {
            reject(path);
        }
    }
}

fn is_listed(patterns: &[&str], name: &str) -> bool {
    patterns.iter().any(|pattern| {
        pattern.strip_suffix('*').map_or(*pattern == name, |prefix| name.starts_with(prefix))
    })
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
