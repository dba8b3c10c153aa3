//! The `config.json` of a bundle. It informs hooks; the runtime never reads it.

use std::path::Path;

use serde_json::{Value, json};

use crate::{
    DeviceKind, host::confinement, shim::rootfs::device_nodes::ResolvedNode,
    state::records::StartIntent,
};

/// Describes a container whose root filesystem is at `root`.
pub fn build(intent: &StartIntent, root: &Path, nodes: &[ResolvedNode]) -> Value {
    let spec = &intent.spec;
    let base_mounts = confinement::MOUNTS
        .iter()
        .map(|(target, kind, ..)| json!({"destination": target, "type": kind, "source": kind}));
    let volumes = spec.mounts.iter().map(|mount| {
        let mut source = mount.source.clone();
        source.extend(&mount.sub_path);
        json!({
            "destination": mount.target,
            "type": "bind",
            "source": source.to_string_lossy(),
            "options": ["rbind", if mount.read_only { "ro" } else { "rw" }],
        })
    });
    let device_mounts = spec.devices.mounts.iter().map(|mount| {
        json!({
            "destination": mount.container_path,
            "type": mount.fs_type.as_deref().unwrap_or("bind"),
            "source": mount.host_path.to_string_lossy(),
            "options": mount.options,
        })
    });
    let devices = nodes.iter().map(|node| {
        let kind = match node.kind {
            DeviceKind::Char => "c",
            DeviceKind::Block => "b",
            DeviceKind::Fifo => "p",
        };
        json!({
            "path": node.spec.path,
            "type": kind,
            "major": node.major,
            "minor": node.minor,
            "fileMode": node.mode,
        })
    });
    let env = Vec::from_iter(spec.env.iter().map(|(name, value)| format!("{name}={value}")));
    let cwd = if spec.working_dir.is_empty() { "/" } else { &spec.working_dir };
    json!({
        "ociVersion": super::OCI_VERSION,
        "root": {"path": root.to_string_lossy(), "readonly": spec.security.read_only_root},
        "hostname": intent.sandbox.spec.hostname,
        "process": {"terminal": spec.tty, "args": spec.args, "env": env, "cwd": cwd},
        "mounts": Vec::from_iter(base_mounts.chain(volumes).chain(device_mounts)),
        "linux": {"cgroupsPath": intent.cgroup, "devices": Vec::from_iter(devices)},
    })
}
