//! What `run` prints for several items.

use piecework_harness::host_test;

use super::run::Workspace;

#[host_test(Root)]
fn keep_order_prints_the_bytes_of_each_last_attempt() {
    for mode in ["", "--batch 2", "--no-history", "--no-history --batch 2"] {
        let workspace = Workspace::new();
        // Item 1 succeeds when it is retried, and item 3 never does.
        let script = "printf x >> tries$1; printf $1; cat tries$1; echo err$1 >&2
            case $1$(cat tries$1) in 1x|3*) exit 1;; 2x) head -c 300000 /dev/zero;; esac";
        workspace.write("task", script);
        let line = format!("run --host --array 1-4 -j4 --retries 1 -k {mode} -- sh task {{}}");
        let (out, err) = workspace.expect(1, &line);
        assert!(out == format!("1xx2x{}3xx4x", "\0".repeat(300_000)), "{mode}: {err}");
        assert!(err.matches("err1\n").count() >= 2 && !err.contains("incomplete"), "{mode}: {err}");
    }
}

#[host_test(Root)]
fn output_needs_no_buffer_but_fails_the_run_if_it_cannot_be_written() {
    let workspace = Workspace::new();
    let mut command = workspace.command("run --host --array 1,300000 -- head -c {} /dev/zero");
    let output = command.env("TMPDIR", workspace.path("absent")).output().unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(0), 300_001));
    let (_, err) = workspace.expect(1, "run --host --array 1-2 -- echo {} > /dev/full");
    assert!(err.contains("cannot write to standard output"), "{err}");
}

#[host_test(Root)]
fn retries_of_a_single_item_are_dropped() {
    let run = |items: &str| {
        let line = format!("run --host {items} --retries 1 -- sh -c 'echo a; ! mkdir once'");
        Workspace::new().expect(0, &line)
    };
    assert_eq!(run("--array 1").0, "a\n");
    assert_eq!(run("").0, "a\n");
}
