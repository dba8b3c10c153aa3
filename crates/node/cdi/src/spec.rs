//! Parses and validates one spec file.

use std::collections::BTreeSet;

use serde::{Deserialize, de::IgnoredAny};

use crate::edits::{ContainerEdits, default_if_null};

const VERSIONS: [&str; 8] =
    ["0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "1.0.0", "1.1.0"];
/// Kubernetes' limits for the parts of a resource name. The first leaves room for the prefix
/// `requests.` of quotas.
const MAX_VENDOR_BYTES: usize = 244;
const MAX_CLASS_BYTES: usize = 63;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Spec {
    cdi_version: String,
    pub kind: String,
    #[serde(rename = "annotations")]
    _annotations: Option<IgnoredAny>,
    #[serde(default, deserialize_with = "default_if_null")]
    pub devices: Vec<DeviceEntry>,
    #[serde(default, deserialize_with = "default_if_null")]
    pub container_edits: ContainerEdits,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct DeviceEntry {
    pub name: String,
    #[serde(rename = "annotations")]
    _annotations: Option<IgnoredAny>,
    #[serde(default, deserialize_with = "default_if_null")]
    pub container_edits: ContainerEdits,
}

impl Spec {
    /// Parses YAML or JSON.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let options = serde_saphyr::options! { legacy_octal_numbers: true, with_snippet: false };
        let spec: Self = serde_json::from_str(text)
            .or_else(|_| serde_saphyr::from_str_with_options(text, options))
            .map_err(|error| error.to_string())?;
        spec.validate()?;
        Ok(spec)
    }

    fn validate(&self) -> Result<(), String> {
        let Self { cdi_version, kind, .. } = self;
        if !VERSIONS.contains(&cdi_version.trim_start_matches('v')) {
            let [oldest, .., newest] = VERSIONS;
            return Err(format!(
                "cdiVersion {cdi_version:?} is not supported; use {oldest} to {newest}"
            ));
        }
        if !is_extended_resource(kind) {
            return Err(format!("kind {kind:?} must be a resource name such as example.com/gpu"));
        }
        if self.devices.is_empty() {
            return Err("devices must not be empty".into());
        }
        let mut names = BTreeSet::new();
        for DeviceEntry { name, container_edits, .. } in &self.devices {
            if !is_name(name, "-_.:") {
                return Err(format!(
                    "device name {name:?} must be letters and digits, with -_.: between them"
                ));
            }
            if !names.insert(name) {
                return Err(format!("device {name:?} is defined twice"));
            }
            if *container_edits == ContainerEdits::default() {
                return Err(format!("device {name:?} has no containerEdits"));
            }
            container_edits.validate().map_err(|error| format!("device {name:?}: {error}"))?;
        }
        self.container_edits.validate()
    }
}

fn is_extended_resource(kind: &str) -> bool {
    let Some((vendor, class)) = kind.split_once('/') else { return false };
    vendor.len() <= MAX_VENDOR_BYTES
        && vendor.split('.').all(|label| is_name(label, "-"))
        && !vendor.contains(char::is_uppercase)
        && !vendor.ends_with("kubernetes.io")
        && !vendor.starts_with("requests.")
        && class.len() <= MAX_CLASS_BYTES
        && is_name(class, "-_.")
}

fn is_name(text: &str, separators: &str) -> bool {
    let is_alphanumeric = |letter: char| letter.is_ascii_alphanumeric();
    text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text.chars().all(|letter| is_alphanumeric(letter) || separators.contains(letter))
}
