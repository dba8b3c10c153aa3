//! Converts CDI container edits into the runtime's types.

use piecework_cdi as cdi;
use piecework_runtime::{DeviceKind, DeviceMount, DeviceNode, Devices, Hook, HookStage};

/// Returns the names and merged edits of a container's devices.
pub fn build_runtime_devices(devices: &[&cdi::Device]) -> Devices {
    let edits = cdi::merge_edits(devices);
    Devices {
        names: devices.iter().map(|device| device.id.name.clone()).collect(),
        env: split_variables(&edits.env),
        nodes: edits.device_nodes.into_iter().map(convert_node).collect(),
        mounts: edits.mounts.into_iter().map(convert_mount).collect(),
        hooks: edits.hooks.into_iter().map(convert_hook).collect(),
        additional_gids: edits.additional_gids,
    }
}

fn split_variables(variables: &[String]) -> Vec<(String, String)> {
    let pairs = variables.iter().filter_map(|variable| variable.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn convert_node(node: cdi::DeviceNode) -> DeviceNode {
    // Generators omit zeros, so an absent minor number next to a major number is zero.
    let major = node.major.filter(|major| *major != 0);
    DeviceNode {
        path: node.path.to_string_lossy().into_owned(),
        host_path: Some(node.host_path().to_owned()),
        kind: node.node_type.map(|node_type| match node_type {
            cdi::NodeType::Character => DeviceKind::Char,
            cdi::NodeType::Block => DeviceKind::Block,
            cdi::NodeType::Fifo => DeviceKind::Fifo,
        }),
        major,
        minor: major.map(|_| node.minor.unwrap_or(0)),
        file_mode: node.file_mode,
        permissions: Some(node.permissions).filter(|letters| !letters.is_empty()),
        uid: node.uid,
        gid: node.gid,
    }
}

fn convert_mount(mount: cdi::Mount) -> DeviceMount {
    DeviceMount {
        host_path: mount.host_path,
        container_path: mount.container_path.to_string_lossy().into_owned(),
        fs_type: mount.filesystem.filter(|name| !matches!(name.as_str(), "" | "bind" | "none")),
        options: mount.options,
    }
}

fn convert_hook(hook: cdi::Hook) -> Hook {
    Hook {
        stage: match hook.stage {
            cdi::HookStage::Prestart => HookStage::Prestart,
            cdi::HookStage::CreateRuntime => HookStage::CreateRuntime,
            cdi::HookStage::CreateContainer => HookStage::CreateContainer,
            cdi::HookStage::StartContainer => HookStage::StartContainer,
            cdi::HookStage::Poststart => HookStage::Poststart,
            cdi::HookStage::Poststop => HookStage::Poststop,
        },
        path: hook.path,
        args: hook.args,
        env: split_variables(&hook.env),
        timeout_seconds: hook.timeout_seconds.filter(|seconds| *seconds > 0).map(u64::from),
    }
}
