//! The changes that a spec makes to a container.

use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// The `containerEdits` of a spec or of one of its devices.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ContainerEdits {
    /// Variables as `NAME=VALUE`.
    #[serde(deserialize_with = "default_if_null")]
    pub env: Vec<String>,
    #[serde(deserialize_with = "default_if_null")]
    pub device_nodes: Vec<DeviceNode>,
    #[serde(deserialize_with = "default_if_null")]
    pub mounts: Vec<Mount>,
    #[serde(deserialize_with = "default_if_null")]
    pub hooks: Vec<Hook>,
    #[serde(deserialize_with = "default_if_null")]
    pub additional_gids: Vec<u32>,
    intel_rdt: Option<Value>,
    #[serde(deserialize_with = "default_if_null")]
    net_devices: Vec<Value>,
}

/// A device node. Absent attributes are those of the node on the host.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DeviceNode {
    /// The path in the container.
    pub path: PathBuf,
    host_path: Option<PathBuf>,
    #[serde(rename = "type")]
    pub node_type: Option<NodeType>,
    pub major: Option<u32>,
    pub minor: Option<u32>,
    pub file_mode: Option<u32>,
    /// Letters of `rwm`, or `none`. Empty means `rwm`.
    #[serde(default, deserialize_with = "default_if_null")]
    pub permissions: String,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

impl DeviceNode {
    /// Returns false for a node that is defined by its numbers alone.
    pub(crate) fn refers_to_host(&self) -> bool {
        self.host_path.is_some()
            || (self.major.unwrap_or(0) == 0 && self.node_type != Some(NodeType::Fifo))
    }

    /// Returns the path on the host, which defaults to the path in the container.
    pub fn host_path(&self) -> &Path {
        self.host_path.as_deref().filter(|path| !path.as_os_str().is_empty()).unwrap_or(&self.path)
    }
}

/// The file type of a [`DeviceNode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum NodeType {
    #[serde(rename = "c", alias = "u")]
    Character,
    #[serde(rename = "b")]
    Block,
    #[serde(rename = "p")]
    Fifo,
}

/// A mount, typically of a driver library.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Mount {
    pub host_path: PathBuf,
    pub container_path: PathBuf,
    #[serde(rename = "type")]
    pub filesystem: Option<String>,
    #[serde(default, deserialize_with = "default_if_null")]
    pub options: Vec<String>,
}

/// An OCI hook.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hook {
    #[serde(rename = "hookName")]
    pub stage: HookStage,
    pub path: PathBuf,
    /// Includes the program's name.
    #[serde(default, deserialize_with = "default_if_null")]
    pub args: Vec<String>,
    /// Variables as `NAME=VALUE`.
    #[serde(default, deserialize_with = "default_if_null")]
    pub env: Vec<String>,
    #[serde(rename = "timeout")]
    pub timeout_seconds: Option<u32>,
}

/// The point in the OCI lifecycle at which a [`Hook`] runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HookStage {
    Prestart,
    CreateRuntime,
    CreateContainer,
    StartContainer,
    Poststart,
    Poststop,
}

impl ContainerEdits {
    pub(crate) fn validate(&self) -> Result<(), String> {
        if self.intel_rdt.is_some() {
            return Err("intelRdt is not supported".into());
        }
        if !self.net_devices.is_empty() {
            return Err("netDevices is not supported".into());
        }
        for variable in self.env.iter().chain(self.hooks.iter().flat_map(|hook| &hook.env)) {
            if variable.split_once('=').is_none_or(|(name, _)| name.is_empty()) {
                return Err(format!("env {variable:?} must have the form NAME=VALUE"));
            }
        }
        for node in &self.device_nodes {
            validate_path("deviceNodes.path", &node.path)?;
            validate_path("deviceNodes.hostPath", node.host_path())?;
            let access = &node.permissions;
            if access != "none" && !access.chars().all(|letter| "rwm".contains(letter)) {
                return Err(format!("permissions {access:?} must be letters of rwm, or none"));
            }
        }
        for mount in &self.mounts {
            validate_path("mounts.containerPath", &mount.container_path)?;
            if mount.host_path.as_os_str().is_empty() {
                return Err("mounts.hostPath must not be empty".into());
            }
        }
        self.hooks.iter().try_for_each(|hook| validate_path("hooks.path", &hook.path))
    }

    /// Adds `other`, whose variables, nodes and mounts replace those of the same name or path.
    pub(crate) fn append(&mut self, other: &Self) {
        replace_or_push(&mut self.env, &other.env, |a, b| {
            a.split('=').next() == b.split('=').next()
        });
        replace_or_push(&mut self.device_nodes, &other.device_nodes, |a, b| a.path == b.path);
        replace_or_push(&mut self.mounts, &other.mounts, |a, b| {
            a.container_path == b.container_path
        });
        replace_or_push(&mut self.additional_gids, &other.additional_gids, u32::eq);
        // CDI requires that the root group is ignored.
        self.additional_gids.retain(|gid| *gid != 0);
        self.hooks.extend_from_slice(&other.hooks);
    }
}

fn replace_or_push<T: Clone>(list: &mut Vec<T>, new: &[T], is_same: impl Fn(&T, &T) -> bool) {
    for item in new {
        list.retain(|existing| !is_same(existing, item));
        list.push(item.clone());
    }
}

fn validate_path(field: &str, path: &Path) -> Result<(), String> {
    if path.is_absolute() && path.components().all(|part| part != Component::ParentDir) {
        return Ok(());
    }
    Err(format!("{field} {path:?} must be an absolute path without \"..\""))
}

/// Go programs write `null` for an empty list.
pub(crate) fn default_if_null<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}
