//! `update` and `cancel --index` change a running command and leave its other items alone.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell};

/// `start NAME OPTION...` submits items that log their start, and run until `go.INDEX` exists.
const START: &str = r#"
    start() {
        touch started
        piecework submit $MODE --cpus 0 --name "$@" -- sh -c '
            trap "echo $0 >> stopped; exit 0" TERM
            echo $0 >> started
            until [ -e go.$0 ]; do sleep 0.05; done
            echo $0' {}
    }
    started() { eventually "[ \"\$(sort -n started | xargs)\" = '$*' ]"; }
"#;

/// Runs `script` on one server, for each set of options, with a new name in `$JOB`.
fn check_modes(modes: &[&str], script: &str) {
    let shell = Shell::with_busybox(Account::Root);
    let _server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    for (number, mode) in modes.iter().enumerate() {
        shell.check(&format!("cd $(mktemp -d -p .); MODE='{mode}' JOB=j{number}{START}{script}"));
    }
}

#[smoke_test(Root)]
fn lower_parallelism_lets_running_items_finish() {
    let script = include_str!("steering/lower_parallelism_lets_running_items_finish.bash");
    check_modes(&["--host", "--host --batch 2"], script);
}

#[host_test(Root)]
fn why_does_not_blame_a_timeout_that_was_raised_later() {
    let script = r#"
        # The retry keeps the Job unfinished, whenever the limit changes.
        start $JOB --array 0-0 --retries 9 --timeout 1s
        eventually "piecework why $JOB | grep 'DeadlineExceeded.*--timeout 1s'"
        piecework update $JOB --timeout 1h
        piecework why $JOB > why
        grep DeadlineExceeded why
        exits 1 grep -E -e '--timeout (3600|7200)s' why
    "#;
    check_modes(&["--host"], script);
}

#[host_test(Root)]
fn timeouts_change_for_running_items_later_items_and_reruns() {
    let script = r#"
        start $JOB --array 0-1 -j 1 --timeout 1h
        started 0
        piecework update $JOB --timeout 1s
        exits 1 piecework wait $JOB
        piecework why $JOB | grep '2 items failed with DeadlineExceeded.*--timeout 1s'
        piecework rerun $JOB --index 0 --detach
        exits 1 piecework wait $JOB
    "#;
    check_modes(&["--host", "--image busybox --here --batch 2"], script);
}

#[host_test(Root)]
fn a_running_item_outlives_its_original_timeout() {
    let script = r#"
        start $JOB --array 0 --timeout 15s
        started 0
        sleep 16 & original=$!
        piecework update $JOB --timeout 1h
        wait $original
        touch go.0
        piecework wait $JOB
        started 0
    "#;
    check_modes(&["--host"], script);
}

#[host_test(Root)]
fn cancelled_items_stop_or_never_start_and_can_be_rerun() {
    let script = include_str!("steering/cancelled_items_stop_or_never_start_and_can_be_rerun.bash");
    check_modes(&["--host", "--image busybox --here --batch 4"], script);
}

#[host_test(Root)]
fn unfinished_items_show_their_latest_fields_and_can_be_pruned() {
    let script =
        include_str!("steering/unfinished_items_show_their_latest_fields_and_can_be_pruned.bash");
    check_modes(&["--host", "--image busybox --here --batch 1"], script);
}

#[smoke_test(Root)]
fn priority_orders_waiting_work() {
    check_modes(&["--host"], include_str!("steering/priority_orders_waiting_work.bash"));
}

#[host_test(Root)]
fn the_runs_of_a_schedule_have_its_current_priority() {
    let script = r#"
        piecework submit $MODE --name beat --schedule @yearly --priority 3 -- true
        piecework get job $(piecework trigger beat) -o json | grep '"piecework.dev/priority": "3"'
        piecework update beat --priority -3
        piecework get cronjob beat -o json | grep '"piecework.dev/priority": "-3"'
    "#;
    check_modes(&["--host"], script);
}

#[host_test(Root)]
fn queue_why_and_wait_estimate_the_end_of_a_sweep() {
    let script = r#"
        touch go.0
        start $JOB --array 0-9 -j 1
        started 0 1
        eventually "piecework queue | grep '$JOB .* 1/10 .* ~[0-9]'"
        eventually "piecework why $JOB | grep 'it ends in about [0-9]'"
        TERM=xterm script -qefc "stty cols 80; piecework wait $JOB" screen < /dev/null & waiting=$!
        eventually 'grep "1/10.*ETA" screen'
        touch go.{1..9}
        wait $waiting
    "#;
    check_modes(&["--host"], script);
}
