//! Recognizes failures that the default seccomp filter may have caused.
//!
//! The filter only returns an error number, so the program's last words are the only evidence.

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{history::FailureGroup, host_process::is_host_process};

/// How programs report the filter's error numbers, in lower case.
const DENIALS: [&str; 5] =
    ["not permitted", "function not implemented", "no permission", "eperm", "enosys"];
/// How they name the calls that it denies. Go programs enter namespaces by executing themselves.
const CALLS: [&str; 12] = [
    "unshare",
    "clone",
    "namespace",
    "userns",
    "/proc/self/exe",
    "io_uring",
    "keyctl",
    "keyring",
    "add_key",
    "userfaultfd",
    "vsock",
    "af_alg",
];

/// Returns a note if the container has the default filter and reports a call that it denies.
pub fn describe_denial(job: &Job, group: &FailureGroup) -> Option<String> {
    let pod = job.spec.as_ref()?.template.spec.as_ref()?;
    let mut containers = pod.containers.iter().chain(pod.init_containers.iter().flatten());
    let container = containers.find(|container| container.name == group.example.container)?;
    let context = container.security_context.as_ref();
    let profile = (context.and_then(|context| context.seccomp_profile.as_ref()))
        .or_else(|| pod.security_context.as_ref()?.seccomp_profile.as_ref());
    let is_filtered = profile.is_none_or(|profile| profile.type_ == "RuntimeDefault")
        && context.is_none_or(|context| context.privileged != Some(true))
        && !is_host_process(container);
    let lines = group.last_lines.iter().chain(&group.error_line);
    let output = Vec::from_iter(lines.map(|line| line.to_lowercase())).join("\n");
    let mentions = |phrases: &[&str]| phrases.iter().any(|phrase| output.contains(phrase));
    (is_filtered && mentions(&DENIALS) && mentions(&CALLS)).then(|| {
        "piecework's default seccomp filter may be the cause: it denies new namespaces, io_uring \
         and keyrings, among others. Where Pod Security allows it, a manifest lifts it with \
         `securityContext: {seccompProfile: {type: Unconfined}}`."
            .to_owned()
    })
}
