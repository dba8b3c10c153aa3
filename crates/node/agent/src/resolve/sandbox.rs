//! Builds the runtime's `SandboxSpec` for a Pod.

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use piecework_batch_api::{host_process::is_host_pod, items::batch::slots};
use piecework_runtime::SandboxSpec;

use super::{ConfigError, dns};
use crate::{
    network::{ClusterDns, DOMAIN},
    pod::{
        resources,
        spec::{self, EffectiveRestartPolicy},
    },
};

/// Builds the spec for the Pod's namespaces, network and parent cgroup. `host_resolv_conf` is the
/// host's file without unreachable servers, and is used only if `dns::needs_host_resolv_conf`.
///
/// # Errors
///
/// Fails if the Pod has no spec or its FQDN is too long.
pub fn build_sandbox_spec(
    pod: &Pod,
    cluster: Option<&ClusterDns>,
    host_resolv_conf: &str,
) -> Result<SandboxSpec, ConfigError> {
    let spec = pod.spec.as_ref().ok_or_else(|| ConfigError("the Pod has no spec".into()))?;
    let context = spec.security_context.as_ref();
    let names =
        dns::compute_pod_names(pod, spec, cluster.map_or(DOMAIN, |cluster| &cluster.domain))?;
    let mut resources = resources::build_pod_resources(spec);
    resources.pids_limit = resources.pids_limit.map(|each| each * slots::count_usable(pod) as i64);
    Ok(SandboxSpec {
        id: pod.metadata.uid.clone().unwrap_or_default(),
        namespace: pod.metadata.namespace.clone().unwrap_or_default(),
        name: pod.metadata.name.clone().unwrap_or_default(),
        hostname: names.hostname,
        domain: names.domain,
        own_network: spec.host_network != Some(true),
        resolv_conf: dns::build_resolv_conf(pod, cluster, host_resolv_conf),
        hosts: dns::format_host_aliases(spec),
        resources,
        own_users: spec.host_users == Some(false),
        account: None,
        runtime_handler: None,
        host_pid: spec.host_pid == Some(true),
        host_processes: is_host_pod(spec),
        host_ipc: spec.host_ipc == Some(true),
        privileged: spec::all_containers(spec).any(|container| {
            container.security_context.as_ref().and_then(|security| security.privileged)
                == Some(true)
        }),
        share_processes: spec.share_process_namespace == Some(true),
        share_memory: shares_memory(spec),
        sysctls: context
            .and_then(|context| context.sysctls.as_ref())
            .into_iter()
            .flatten()
            .map(|s| (s.name.clone(), s.value.clone()))
            .collect(),
    })
}

/// Returns `true` if `/dev/shm` must be shared between containers or attempts. Most Pods run one
/// container once and can skip that mount.
fn shares_memory(spec: &PodSpec) -> bool {
    let mut containers = spec::containers_with_roles(spec);
    match (containers.next(), containers.next()) {
        (Some((role, only)), None) => EffectiveRestartPolicy::new(spec, role, only).ever_restarts(),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn shares_shm_only_between_containers_or_restarts() {
        let rules = json!([{"action": "Restart", "exitCodes": {"operator": "In", "values": [1]}}]);
        let sidecar = json!([{"name": "s", "restartPolicy": "Always"}]);
        // policy of the Pod, rules of its container, init containers, whether it shares
        let cases = [
            ("Never", json!([]), json!([]), false),
            ("OnFailure", json!([]), json!([]), true),
            ("Always", json!([]), json!([]), true),
            ("Never", rules, json!([]), true),
            ("Never", json!([]), json!([{"name": "i"}]), true),
            ("Never", json!([]), sidecar, true),
        ];
        for (policy, rules, init, expected) in cases {
            let containers = json!([{"name": "a", "restartPolicyRules": rules}]);
            let pod = piecework_codec::from_value(json!({
                "spec": {
                    "restartPolicy": policy,
                    "containers": containers,
                    "initContainers": init,
                },
            }));
            assert_eq!(
                build_sandbox_spec(&pod.unwrap(), None, "").unwrap().share_memory,
                expected,
                "{policy} {containers} {init}"
            );
        }
    }
}
