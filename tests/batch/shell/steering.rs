//! `update` and `cancel --index` change a running command and leave its other items alone.

use piecework_harness::host_test;

use super::{Account, Shell};

/// `start NAME OPTION...` submits items that log their start, and run until `go.INDEX` exists.
const START: &str = r#"
    start() {
        touch started
        piecework submit $MODE --name "$@" -- sh -c '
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

#[host_test(Root)]
fn lower_parallelism_lets_running_items_finish() {
    let script = r#"
        start $JOB --array 0-5 -j 3
        eventually '[ $(wc -l < started) = 3 ]'
        set -- $(sort -n started)
        piecework update $JOB -j 1
        if [[ $MODE = *batch* ]]; then
            eventually "piecework get pods -l job-name=$JOB -o json |
                grep -c '\"piecework.dev/batch-drain' | grep -x 3"
        fi
        touch go.$1 go.$2
        eventually "piecework why $JOB | grep '2 of 6 succeeded, 1 active'"
        started $*
        piecework update $JOB -j 6
        eventually '[ $(wc -l < started) -gt 3 ]'
        touch go.{0..5}
        piecework wait $JOB
        started 0 1 2 3 4 5
        [ ! -e stopped ]
        exits 2 piecework update $JOB -j 2
        grep 'already finished' err
    "#;
    check_modes(&["--host", "--host --batch 2"], script);
}

#[host_test(Root)]
fn timeouts_change_for_running_items_later_items_and_reruns() {
    let script = r#"
        start $JOB --array 0-1 -j 1 --timeout 1h
        started 0
        piecework update $JOB --timeout 1s
        exits 1 piecework wait $JOB
        piecework why $JOB | grep '2 items failed with DeadlineExceeded.*--timeout 1s'
        piecework rerun $JOB --index 0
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
    let script = r#"
        touch go.1 go.4 go.6
        start $JOB --array 1-6 -j 1 --retries 2 --max-fails 1
        started 1 2
        eventually "piecework why $JOB | grep '1 of 6 succeeded'"
        exits 2 piecework cancel $JOB --index 7
        grep 'has no item 7' err
        piecework cancel $JOB --index 3 & other=$!
        piecework cancel $JOB --index 5
        wait $other
        piecework cancel $JOB --index 1-2 | equals "job/$JOB item 2 cancelled"
        exits 1 piecework wait $JOB
        started 1 2 4 6
        equals 2 < stopped
        exits 0 piecework why $JOB
        grep '3 of 6 succeeded, 3 cancelled' out
        grep '3 items were cancelled: 2,3,5' out
        piecework logs $JOB --all
        exits 1 piecework results $JOB -o csv
        cut -d, -f1,2 out | grep Cancelled | xargs | equals '2,Cancelled 3,Cancelled 5,Cancelled'

        touch go.{1..6}
        piecework rerun $JOB --failed
        piecework wait $JOB
        piecework results $JOB | xargs | equals '1 2 3 4 5 6'
        started 1 2 2 3 4 5 6
    "#;
    check_modes(&["--host", "--image busybox --here --batch 4"], script);
}
