#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::*;

const KIND: &str = "example.com/gpu";

/// Builds a spec from words of the form `NAME=NODE,NODE` or, without nodes, `NAME=$VALUE`.
fn build_file(path: &str, priority: usize, devices: &str) -> SpecFile {
    let devices = Vec::from_iter(devices.split(' ').map(|device| {
        let (name, nodes) = device.split_once('=').unwrap();
        let paths = nodes.split(',').map(|node| json!({"path": format!("/dev/{node}")}));
        let edits = match nodes.strip_prefix('$') {
            Some(value) => json!({"env": [format!("SEAT={value}")], "mounts": null}),
            None => json!({"deviceNodes": Vec::from_iter(paths)}),
        };
        json!({"name": name, "containerEdits": edits})
    }));
    let text = json!({"cdiVersion": "1.0.0", "kind": KIND, "devices": devices}).to_string();
    SpecFile { path: path.into(), priority, text }
}

fn list_names(inventory: &Inventory) -> String {
    let names = inventory.devices(KIND).iter().map(|device| &device.id.name[KIND.len() + 1..]);
    Vec::from_iter(names).join(" ")
}

#[test]
fn counts_each_device_once() {
    for (case, devices, expected) in [
        ("NVIDIA", "0=a 1=b GPU-a=a GPU-b=b all=a,b", "0 1"),
        ("one GPU", "all=a 0=a GPU-a=a", "0"),
        ("WSL", "all=dxg", "all"),
        ("AMD", "0=kfd,a 1=b,kfd all=a,b,kfd", "0 1"),
        ("control device", "control=kfd 0=kfd,a 1=kfd,b", "0 1"),
        ("group", "pair=a,b,link 0=a 1=b 2=c", "0 1 2"),
        ("MIG", "0:0=a,c1 0:1=a,c2 MIG-x=a,c1 1=b all=a,b,c1,c2", "0:0 0:1 1"),
        ("MIG with parent", "gpu0=a mig0=a,c1 mig1=a,c2", "mig0 mig1"),
        ("MIG with a display", "GPU-a=a,card 0=a,card 0:0=a,c1", "0:0"),
        ("no nodes", "0=$a 1=$b first=$a all=$ab 2=c", "0 1 2"),
    ] {
        let (inventory, errors) = Inventory::build(&[build_file("a.json", 0, devices)]);
        assert_eq!((list_names(&inventory).as_str(), errors), (expected, vec![]), "{case}");
    }
}

#[test]
fn later_directory_wins_and_equal_priority_conflicts() {
    let mut files = vec![build_file("a.json", 0, "0=a 1=b"), build_file("b.json", 0, "0=a 2=c")];
    let (inventory, errors) = Inventory::build(&files);
    assert_eq!(list_names(&inventory), "1 2");
    assert!(errors[0].to_string().contains("example.com/gpu=0: both a.json and b.json"));

    files.push(build_file("c.json", 1, "0=new GPU-b=b"));
    let (inventory, errors) = Inventory::build(&files);
    assert_eq!((list_names(&inventory).as_str(), errors), ("0 GPU-b 2", vec![]));
    assert_eq!(inventory.devices(KIND)[0].id.nodes, ["/dev/new".into()].into());
}

const YAML: &str = "
cdiVersion: 0.7.0
kind: example.com/gpu
annotations: {example.com/driver: '1'}
devices:
- name: 0
  containerEdits: {env: [A=0], deviceNodes: [{path: /dev/a}, {path: /dev/ctl}]}
- name: second
  containerEdits:
    deviceNodes: [{path: /dev/b, type: c, fileMode: 0660, permissions: rw}, {path: /dev/ctl}]
    mounts: [{hostPath: /lib, containerPath: /opt}]
containerEdits:
  env: [A=spec, B=spec]
  additionalGids: [0, 44]
  mounts: [{hostPath: /lib/a, containerPath: /opt/a}]
  hooks: [{hookName: createContainer, path: /bin/hook}]
";

#[test]
fn merges_the_edits_of_a_spec_once() {
    let file = SpecFile { path: "a.yaml".into(), priority: 0, text: YAML.into() };
    let (inventory, errors) = Inventory::build(&[file]);
    assert_eq!(errors, []);
    let edits = merge_edits(&Vec::from_iter(inventory.devices(KIND)));
    assert_eq!(edits.env, ["B=spec", "A=0"]);
    assert_eq!((edits.hooks.len(), edits.device_nodes.len()), (1, 3));
    assert_eq!(edits.device_nodes[1].file_mode, Some(0o660));
    assert_eq!(edits.mounts[0].container_path.to_str(), Some("/opt"));
    assert_eq!(edits.additional_gids, [44]);
    assert_eq!(merge_edits(&[]), ContainerEdits::default());
}

#[test]
fn skips_an_invalid_file_and_names_it() {
    for (old, new, expected) in [
        ("0.7.0", "2.0.0", "cdiVersion \"2.0.0\""),
        (KIND, "cpu", "kind \"cpu\""),
        (KIND, "kubernetes.io/gpu", "resource name"),
        ("second", "'0'", "defined twice"),
        ("second", "a/b", "device name"),
        ("fileMode", "colour", "colour"),
        ("additionalGids: [0, 44]", "intelRdt: {closID: a}", "intelRdt is not supported"),
        ("additionalGids: [0, 44]", "netDevices: [{name: a}]", "netDevices is not supported"),
        ("createContainer", "later", "later"),
        ("/bin/hook", "hook", "hooks.path"),
        ("/dev/b", "/dev/../b", "deviceNodes.path"),
        ("B=spec", "B", "NAME=VALUE"),
        (": rw", ": rx", "permissions"),
        ("44]", "44", "line"),
        (YAML, "", ""),
    ] {
        let bad = SpecFile { path: "bad.yaml".into(), priority: 1, text: YAML.replace(old, new) };
        let (inventory, errors) = Inventory::build(&[bad, build_file("a.json", 0, "good=a")]);
        assert_eq!((list_names(&inventory).as_str(), errors.len()), ("good", 1), "{new}");
        let message = errors[0].to_string();
        assert!(message.contains("bad.yaml") && message.contains(expected), "{message}");
    }
}
