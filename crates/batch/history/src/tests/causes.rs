//! Failure groups: error lines, nodes and devices.

use super::*;

fn fail(index: u32, error: &str) -> AttemptEntry {
    let log = format!("T stderr F {error}\nT stdout F flushed at exit\n");
    attempt(index, true, &connection::compress(log.as_bytes()).unwrap())
}

fn list_groups(attempts: impl IntoIterator<Item = AttemptEntry>) -> Vec<FailureGroup> {
    let (_directory, archive) = create();
    add(&archive, "a", attempts);
    archive.list_failures("a", &PageRequest::default()).unwrap().items
}

#[test]
fn groups_by_the_last_line_of_stderr() {
    let groups =
        list_groups([fail(0, "ValueError: 1"), fail(1, "KeyError"), fail(2, "ValueError: 2.5")]);
    let found = groups.iter().map(|group| (&*group.indexes, group.error_line.as_deref().unwrap()));
    assert_eq!(Vec::from_iter(found), [(&[0, 2][..], "ValueError: 2.5"), (&[1][..], "KeyError")]);
}

#[test]
fn rare_error_lines_share_a_group() {
    let groups = list_groups((1..=30).map(|index| fail(index, &"x".repeat(index as usize))));
    assert_eq!((groups.len(), groups[0].items, groups[0].is_remainder), (21, 10, true));
}

#[test]
fn names_a_node_or_device_only_if_others_work() {
    let place = |mut entry: AttemptEntry, node: &str, device: &str| {
        entry.attempt.node = node.into();
        entry.attempt.devices = vec![device.into()];
        entry.attempt.exit_code = Some(entry.attempt.failed.into());
        entry
    };
    for (node, device, expected) in [
        ("a", "gpu=0", (None, "")),
        ("a", "gpu=1", (Some("a"), "gpu=0")),
        ("b", "gpu=1", (Some("a"), "")),
    ] {
        let failures = (0..2).map(|index| place(fail(index, "bad"), "a", "gpu=0"));
        let groups = list_groups(failures.chain([place(attempt(2, false, b""), node, device)]));
        assert_eq!((groups[0].node.as_deref(), groups[0].devices.concat().as_str()), expected);
    }
}
