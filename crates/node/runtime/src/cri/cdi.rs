//! Detects whether a CRI runtime injects CDI devices. One that does not ignores the request and
//! starts the container without them.

use serde_json::Value;

use super::proto::{StatusResponse, VersionResponse};

/// Returns why the runtime cannot inject devices. `status` must be verbose.
pub fn unsupported_reason(version: &VersionResponse, status: &StatusResponse) -> Option<String> {
    let name = version.runtime_name.as_str();
    let release = &version.runtime_version;
    let numbers: Vec<u32> =
        release.trim_start_matches('v').split('.').map_while(|part| part.parse().ok()).collect();
    let is_at_least = |minimum: &[u32]| numbers.as_slice() >= minimum;
    let config = status.info.get("config").and_then(|text| text.parse::<Value>().ok());
    let enabled = config.and_then(|config| config["enableCDI"].as_bool());
    let supported = match name {
        "containerd" => enabled.unwrap_or(is_at_least(&[2])),
        "cri-o" => is_at_least(&[1, 28]),
        _ => false,
    };
    (!supported).then(|| {
        format!(
            "{name} {release} does not inject CDI devices: use the built-in runtime, or \
             containerd 1.7 or later with `enable_cdi = true`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_version_and_configuration() {
        for (name, release, config, supported) in [
            ("containerd", "1.6.20~ds1", "{}", false),
            ("containerd", "1.7.24", r#"{"enableCDI": false}"#, false),
            ("containerd", "1.7.24", r#"{"enableCDI": true}"#, true),
            ("containerd", "v2.0.0", r#"{"enableCDI": false}"#, false),
            ("containerd", "v2.2.0", "{}", true),
            ("cri-o", "1.26.4", "", false),
            ("cri-o", "1.31.0", "", true),
            ("other", "9.0.0", "", false),
        ] {
            let version =
                VersionResponse { runtime_name: name.into(), runtime_version: release.into() };
            let status =
                StatusResponse { status: None, info: [("config".into(), config.into())].into() };
            assert_eq!(unsupported_reason(&version, &status).is_none(), supported, "{release}");
        }
    }
}
