//! The devices allocated to a container, and the container edits that they need.
//!
//! The node agent resolves these from Container Device Interface (CDI) specs. The built-in runtime
//! applies the edits. A CRI runtime gets only the names and reads the specs itself.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// A container's devices with their merged edits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Devices {
    /// Fully qualified CDI names, such as `nvidia.com/gpu=0`.
    pub names: Vec<String>,
    /// Variables that override those of the container.
    pub env: Vec<(String, String)>,
    pub nodes: Vec<DeviceNode>,
    pub mounts: Vec<DeviceMount>,
    /// Hooks of the same stage run in this order.
    pub hooks: Vec<Hook>,
    /// Supplementary groups. Zero is ignored.
    pub additional_gids: Vec<u32>,
}

impl Devices {
    /// Returns whether there are neither devices nor edits.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A device node in the container. The runtime takes missing values from the host's node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceNode {
    /// The absolute path in the container.
    pub path: String,
    /// Defaults to `path`.
    pub host_path: Option<PathBuf>,
    pub kind: Option<DeviceKind>,
    pub major: Option<u32>,
    pub minor: Option<u32>,
    /// Permission bits. Other bits are ignored.
    pub file_mode: Option<u32>,
    /// Cgroup access: any of `r`, `w` and `m`, or `none`. Missing or empty means `rwm`.
    pub permissions: Option<String>,
    /// Defaults to the container's user.
    pub uid: Option<u32>,
    /// Defaults to the container's primary group.
    pub gid: Option<u32>,
}

/// The file type of a device node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceKind {
    /// `c` or `u` in a spec.
    Char,
    /// `b` in a spec.
    Block,
    /// `p` in a spec.
    Fifo,
}

/// A mount that a device needs, typically of a driver library.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceMount {
    pub host_path: PathBuf,
    pub container_path: String,
    /// The filesystem type. `None` means a bind mount.
    pub fs_type: Option<String>,
    /// Options as for `mount(8)`. An unsupported one fails the container's start.
    pub options: Vec<String>,
}

/// An OCI hook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    pub stage: HookStage,
    /// The program's absolute path: in the container for `StartContainer`, otherwise on the host.
    pub path: PathBuf,
    /// The arguments, starting with `argv[0]`.
    pub args: Vec<String>,
    /// The hook's environment. Only a default `PATH` is added.
    pub env: Vec<(String, String)>,
    /// `None` selects the runtime's default.
    pub timeout_seconds: Option<u64>,
}

/// The points in a container's lifecycle at which hooks run, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookStage {
    /// The deprecated predecessor of `CreateRuntime`.
    Prestart,
    /// In the host's namespaces, after the container's mounts and before `pivot_root`.
    CreateRuntime,
    /// In the container's namespaces, before `pivot_root`.
    CreateContainer,
    /// In the container, just before its command.
    StartContainer,
    /// In the host's namespaces, after the command has started.
    Poststart,
    /// In the host's namespaces, after the container has exited or failed to start.
    Poststop,
}

impl HookStage {
    /// Returns the name in CDI and OCI specs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Prestart => "prestart",
            Self::CreateRuntime => "createRuntime",
            Self::CreateContainer => "createContainer",
            Self::StartContainer => "startContainer",
            Self::Poststart => "poststart",
            Self::Poststop => "poststop",
        }
    }
}
