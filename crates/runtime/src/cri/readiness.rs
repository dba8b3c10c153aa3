//! Whether a container runtime can run our Pods.
//!
//! In: its answer to a verbose `Status`. Out: why not, as the end of a sentence. Never: a request.

use serde_json::Value;

use super::proto::StatusResponse;

/// The conditions of the CRI itself. Runtimes have more, which only inform (`ContainerdHasNoDeprecationWarnings`).
const REQUIRED: [&str; 2] = ["RuntimeReady", "NetworkReady"];

pub fn obstacle(answer: &StatusResponse) -> Option<String> {
    let mut conditions = answer.status.iter().flat_map(|status| &status.conditions);
    if let Some(missing) = conditions.find(|condition| !condition.status && REQUIRED.contains(&condition.r#type.as_str())) {
        return Some(format!("is not ready: {}: {}", missing.r#type, missing.message));
    }
    // Our cgroups are paths, not slices of systemd: each sandbox would fail.
    let config: Value = serde_json::from_str(answer.info.get("config")?).ok()?;
    let default = &config["containerd"]["runtimes"][config["containerd"]["defaultRuntimeName"].as_str()?];
    (default["options"]["SystemdCgroup"] == true)
        .then(|| "leaves cgroups to systemd: set `SystemdCgroup = false` in its configuration".into())
}

#[cfg(test)]
mod tests {
    use super::super::proto::{RuntimeCondition, RuntimeStatus};
    use super::*;

    #[test]
    fn only_what_matters_is_an_obstacle() {
        for (unmet, systemd, expected) in [
            ("ContainerdHasNoDeprecationWarnings", false, None),
            ("NetworkReady", false, Some("is not ready")),
            ("Other", true, Some("leaves cgroups to systemd")),
        ] {
            let runtimes = serde_json::json!({"runc": {"options": {"SystemdCgroup": systemd}}});
            let config = serde_json::json!({"containerd": {"defaultRuntimeName": "runc", "runtimes": runtimes}});
            let conditions = vec![RuntimeCondition { r#type: unmet.into(), ..RuntimeCondition::default() }];
            let found = obstacle(&StatusResponse {
                status: Some(RuntimeStatus { conditions }),
                info: [("config".into(), config.to_string())].into(),
            });
            assert_eq!(found.as_deref().and_then(|found| found.split(':').next()), expected, "{unmet}");
        }
    }
}
