//! Checks a CRI `Status` response for conditions that prevent running Pods.

use serde_json::Value;

use super::proto::StatusResponse;

/// The conditions that the CRI defines. Others, such as `ContainerdHasNoDeprecationWarnings`, are
/// informational.
const REQUIRED_CONDITIONS: [&str; 2] = ["RuntimeReady", "NetworkReady"];

/// Returns why the runtime is unusable, phrased to follow "the container runtime".
pub fn not_ready_reason(response: &StatusResponse) -> Option<String> {
    let mut conditions = response.status.iter().flat_map(|status| &status.conditions);
    if let Some(missing) = conditions.find(|condition| {
        !condition.status && REQUIRED_CONDITIONS.contains(&condition.r#type.as_str())
    }) {
        return Some(format!("is not ready: {}: {}", missing.r#type, missing.message));
    }
    // Our cgroup parents are paths, not systemd slices, so every sandbox would fail with the
    // systemd driver.
    let config: Value = serde_json::from_str(response.info.get("config")?).ok()?;
    let default =
        &config["containerd"]["runtimes"][config["containerd"]["defaultRuntimeName"].as_str()?];
    (default["options"]["SystemdCgroup"] == true).then(|| {
        "uses the systemd cgroup driver: set `SystemdCgroup = false` in its configuration".into()
    })
}

#[cfg(test)]
mod tests {
    use super::{
        super::proto::{RuntimeCondition, RuntimeStatus},
        *,
    };

    #[test]
    fn checks_required_conditions_and_cgroup_driver() {
        for (unmet, systemd, expected) in [
            ("ContainerdHasNoDeprecationWarnings", false, None),
            ("NetworkReady", false, Some("is not ready")),
            ("Other", true, Some("uses the systemd cgroup driver")),
        ] {
            let runtimes = serde_json::json!({"runc": {"options": {"SystemdCgroup": systemd}}});
            let config = serde_json::json!({
                "containerd": {"defaultRuntimeName": "runc", "runtimes": runtimes},
            });
            let conditions =
                vec![RuntimeCondition { r#type: unmet.into(), ..RuntimeCondition::default() }];
            let reason = not_ready_reason(&StatusResponse {
                status: Some(RuntimeStatus { conditions }),
                info: [("config".into(), config.to_string())].into(),
            });
            assert_eq!(
                reason.as_deref().and_then(|reason| reason.split(':').next()),
                expected,
                "{unmet}"
            );
        }
    }
}
