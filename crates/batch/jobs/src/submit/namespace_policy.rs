//! Finds out what a namespace demands of Pods, and makes a command Job comply.
//!
//! A server accepts a Job whose Pods violate its Pod Security level, and that Job waits forever.

use k8s_openapi::api::{batch::v1::Job, core::v1::SeccompProfile};
use piecework_api::{
    admission::pod_security::{self, Level, Mode},
    messages::rejection::parse_violated_level,
};
use piecework_batch_api::team;
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure, Reporter},
};
use serde_json::json;

use crate::object::{
    access::{pod_spec, pod_spec_mut},
    fields::{encode, uses_here, uses_host},
};

/// The user and group `nobody`. Only the node knows whether the image's own user is root.
const NOBODY: i64 = 65534;

/// What a namespace demands of a Job's Pods.
pub(super) struct NamespacePolicy {
    level: Level,
    /// Whether the namespace belongs to a member of a team server.
    pub has_account: bool,
}

impl NamespacePolicy {
    pub const UNRESTRICTED: Self = Self { level: Level::Privileged, has_account: false };

    /// Reads the policy of the Job's namespace, or infers it from dry runs.
    pub async fn fetch(client: &ApiClient, job: &Job, is_piecework: bool) -> Result<Self, Failure> {
        let name = escape(job.metadata.namespace.as_deref().unwrap_or_default());
        let path = format!("/api/v1/namespaces/{name}");
        let mut policy = Self::UNRESTRICTED;
        let is_readable = match client.get(&path).await {
            Ok(namespace) => {
                let namespace = piecework_json::Value::from(namespace);
                policy.level = pod_security::resolve_policy(&namespace, Mode::Enforce).level;
                policy.has_account = team::read_annotation(&namespace).is_some();
                true
            }
            Err(failure) if matches!(failure.code(), 403 | 404) => false,
            Err(failure) => return Err(failure),
        };
        // Kubernetes can also enforce a level that no label shows.
        if is_readable && (is_piecework || policy.level != Level::Privileged) {
            return Ok(policy);
        }
        let client = client.silence();
        let pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"generateName": "piecework-"},
            "spec": encode(pod_spec(job))?,
        });
        let Err(refusal) = client.post(&format!("{path}/pods?dryRun=All"), &pod).await else {
            return Ok(policy);
        };
        let mut level = parse_violated_level(&refusal.to_string());
        if level.is_none() && !is_readable {
            // The user may only create Jobs. Any error recurs when the Job is really created.
            let jobs = format!("/apis/batch/v1/namespaces/{name}/jobs?dryRun=All");
            let _ = client.post(&jobs, &encode(job)?).await;
            level = client.warnings().iter().find_map(|warning| parse_violated_level(warning));
        }
        Ok(Self { level: level.unwrap_or(Level::Privileged), ..policy })
    }

    /// Adapts the Job to the Pod Security level, or fails with the option that the level forbids.
    pub fn apply(&self, job: &mut Job, reporter: &dyn Reporter) -> Result<(), Failure> {
        if self.level == Level::Privileged {
            return Ok(());
        }
        let read_user = |job: &Job| {
            pod_spec(job).security_context.as_ref().and_then(|context| context.run_as_user)
        };
        let requested_user = read_user(job);
        if self.level == Level::Restricted {
            drop_privileges(job);
        }
        let spec = piecework_json::Value::from(encode(pod_spec(job))?);
        let violations =
            pod_security::find_violations(self.level, &piecework_json::Value::Null, &spec);
        let Some(violations) = pod_security::format_violations(&violations) else {
            if read_user(job) != requested_user {
                reporter.report(&format!(
                    "the Job runs as user {NOBODY}, because its namespace has the Pod Security \
                     level restricted"
                ));
            }
            return Ok(());
        };
        let has_mounts = pod_spec(job).volumes.iter().flatten().any(|v| v.host_path.is_some());
        let flag =
            [(uses_host(job), "--host"), (uses_here(job), "--here"), (has_mounts, "--mount")]
                .into_iter()
                .find_map(|(is_used, flag)| is_used.then_some(flag));
        Err(Failure::usage(format!(
            "namespace {} has the Pod Security level {}, which forbids {}; use an image that \
             contains your files, another namespace, or a server with --team",
            job.metadata.namespace.as_deref().unwrap_or_default(),
            self.level.name(),
            flag.unwrap_or(violations.as_str()),
        )))
    }
}

/// Sets the fields that the `restricted` level requires.
fn drop_privileges(job: &mut Job) {
    let pod = pod_spec_mut(job);
    let context = pod.security_context.get_or_insert_default();
    if context.run_as_non_root.is_none() {
        context.run_as_non_root = Some(true);
        context.run_as_user.get_or_insert(NOBODY);
        context.run_as_group.get_or_insert(NOBODY);
    }
    let profile = SeccompProfile { type_: "RuntimeDefault".into(), localhost_profile: None };
    context.seccomp_profile.get_or_insert(profile);
    for container in pod.containers.iter_mut().chain(pod.init_containers.iter_mut().flatten()) {
        let context = container.security_context.get_or_insert_default();
        context.allow_privilege_escalation.get_or_insert(false);
        context.capabilities.get_or_insert_default().drop = Some(vec!["ALL".into()]);
    }
}
