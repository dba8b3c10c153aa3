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

const NVIDIA: &str = "nvidia.com/gpu";
const AMD: &str = "amd.com/gpu";
const GPUS: &str = "0=a 1=b 2=c 3:0=d,m0 3:1=d,m1 GPU-aa=a GPU-ab=b MIG-x=d,m0 MIG-y=d,m1";

/// Builds an inventory as [`build_file`] does, or one without a spec if `devices` is empty.
fn build_gpus(kind: &str, devices: &str) -> Inventory {
    if devices.is_empty() {
        return Inventory::default();
    }
    let file = build_file("a.json", 0, devices);
    Inventory::build(&[SpecFile { text: file.text.replace(KIND, kind), ..file }]).0
}

fn select_cuda(devices: &str, value: &str) -> Inventory {
    let mut inventory = build_gpus(NVIDIA, devices);
    let visible = VisibleGpus::new(|name| name.starts_with("CUDA").then(|| value.into()), false);
    inventory.select_visible(&visible, |node| node.starts_with("/dev/denied"));
    inventory
}

#[test]
fn offers_exactly_the_visible_gpus() {
    // A question mark means that no container can use the GPU.
    for (devices, value, expected) in [
        (GPUS, "2,1", "1 2"),
        (GPUS, "", ""),
        (GPUS, "-1", ""),
        (GPUS, "0, 2,-1,1", "0 2"),
        (GPUS, "GPU-ab,1", "1"),
        (GPUS, "MIG-y", "3:1"),
        (GPUS, "GPU-a", "GPU-a?"),
        (GPUS, "3", "3?"),
        (GPUS, "0,GPU-new", "0? GPU-new?"),
        ("0=a 1=b GPU-1234=b", "GPU-12", "1"),
        ("0=denied/a 1=b 2=denied/c 3=d", "0,1", "1 3"),
        ("", "2,3,2,", "2? 3?"),
        ("", "NoDevFiles", ""),
        ("", "MIG-GPU-aa/1/0", "MIG-GPU-aa/1/0?"),
    ] {
        let inventory = select_cuda(devices, value);
        let offered = inventory.iter_devices().filter(|device| device.is_offered).map(|device| {
            format!("{}{}", device.id.short_name(), if device.has_spec() { "" } else { "?" })
        });
        assert_eq!(Vec::from_iter(offered).join(" "), expected, "{value:?} of {devices:?}");
    }
}

#[test]
fn gpus_in_both_variables_count_once() {
    for (mut inventory, has_only_amd_driver, expected) in [
        (Inventory::default(), false, NVIDIA),
        (Inventory::default(), true, AMD),
        (build_gpus(NVIDIA, GPUS), true, NVIDIA),
        (build_gpus(AMD, GPUS), false, AMD),
    ] {
        let visible = VisibleGpus::new(|_| Some("1,2".into()), has_only_amd_driver);
        inventory.select_visible(&visible, |_| false);
        assert_eq!(inventory.count(), [(expected.to_owned(), 2)].into());
    }
}

#[test]
fn a_gpu_without_a_spec_can_be_withdrawn() {
    let mut inventory = select_cuda("", "2,3");
    assert!(inventory.withdraw("nvidia.com/gpu=2"));
    assert_eq!(inventory.count()[NVIDIA], 1);
}

#[test]
fn variables_name_gpus_as_the_process_sees_them() {
    for (inventory, allocated, unrestricted, restricted) in [
        (select_cuda(GPUS, "1,2"), "2", "2", "0"),
        (select_cuda(GPUS, "GPU-ab"), "1", "GPU-ab", "GPU-ab"),
        (select_cuda("0=denied/a 1=b 2=c", "0,1"), "2", "1", "0"),
        (select_cuda("", "2,3"), "3", "3", "3"),
        (select_cuda("", "-1"), "none", "", ""),
        (build_gpus(NVIDIA, GPUS), "3:1", "MIG-y", "MIG-y"),
    ] {
        for (is_restricted, value) in [(false, unrestricted), (true, restricted)] {
            assert_eq!(
                inventory.build_gpu_variables(&[format!("{NVIDIA}={allocated}")], is_restricted),
                [("CUDA_VISIBLE_DEVICES".to_owned(), value.to_owned())]
            );
        }
    }
}
