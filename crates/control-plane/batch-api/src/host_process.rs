//! Pods whose programs run on the host itself, without an image or namespaces (ADR 0054).

use k8s_openapi::api::core::v1::{Container, PodSpec};
pub use piecework_api::reserved::HOST_PROCESS_IMAGE as IMAGE;

/// A variable whose `secretKeyRef` names the Secret with the caller's environment. The process gets
/// that environment instead of this variable.
pub const CALLER_VARIABLE: &str = "PIECEWORK_CALLER";
/// The key of the variables in that Secret, in the format of `/proc/PID/environ`.
pub const VARIABLES_KEY: &str = "variables";
/// The key of the soft resource limits in that Secret, as lines such as `STACK=8388608`.
pub const LIMITS_KEY: &str = "limits";
/// Runs the script that follows. Starting bash through `sh` would lose exported functions, because
/// dash drops variables whose names are not identifiers.
pub const BASH: &[&str] = &["bash", "--norc", "-o", "pipefail", "-c", "--"];

/// Returns whether the container is a host process.
pub fn is_host_process(container: &Container) -> bool {
    container.image.as_deref() == Some(IMAGE)
}

/// Returns whether the Pod's containers are host processes. Validation rejects a mixture.
pub fn is_host_pod(spec: &PodSpec) -> bool {
    spec.containers.iter().any(is_host_process)
}
