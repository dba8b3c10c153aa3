//! A stopped sweep starts nothing more, and a paused `run` keeps nobody waiting.

use piecework_harness::host_test;

use super::{Account, Shell};

/// The annotation that `run` sets first leaves the Pods alone, as a very busy controller would.
#[host_test(Root)]
fn no_item_starts_between_the_stop_of_a_job_and_the_deletion_of_its_pods() {
    let shell = Shell::with_busybox(Account::Root);
    let _server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(
        r#"
        piecework submit --name a --image busybox --here --batch 2 --array 1-2 -j 1 -- \
            sh -c 'echo {} >> started; until [ -e go ]; do sleep 0.05; done'
        eventually test -e started
        echo '{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "a",
            "annotations": {"piecework.dev/stop-signal": "SIGINT"}}}' | piecework apply -f -
        control=$(find ~/data/node -type f -name control)
        eventually "grep 'OFDLCK.*:$(stat -c %i $control) ' /proc/locks"
        touch go
        eventually "piecework why a | grep '1 of 2 succeeded'"
        piecework cancel a
        exits 1 piecework wait a
        equals 1 < started
        piecework rerun a --failed
        xargs < started | equals '1 2'
        "#,
    );
}

#[host_test(Root, Program("/usr/bin/python3"))]
fn ctrl_z_leaves_the_history_unlocked() {
    Shell::new(Account::Root).check(
        r#"
        piecework run --host -j 2 --array 1-99999 --shell -- 'touch up; echo {}' > /dev/null &
        trap "kill -KILL $!" EXIT
        eventually test -e up
        write='import sqlite3, sys; sqlite3.connect(sys.argv[1], 0).execute("BEGIN IMMEDIATE")'
        for _ in {1..20}; do
            kill -TSTP $!
            eventually grep stopped /proc/$!/status
            python3 -c "$write" ~/data/history/1/archive.db
            rm -f up
            kill -CONT $!
            eventually test -e up
        done
        "#,
    );
}

#[host_test(Root, Program("/usr/bin/python3"))]
fn a_run_names_the_stopped_process_that_keeps_the_history_locked() {
    let shell = Shell::new(Account::Root);
    std::fs::write(shell.path("home/work/lock.py"), include_str!("lock_archive.py")).unwrap();
    shell.check(
        r#"
        piecework run --host -- true
        python3 lock.py & holder=$!
        trap "kill -KILL $holder || true" EXIT
        eventually test -e locked
        kill -STOP $holder
        piecework run --host -- true 2> log &
        eventually "grep 'kill -CONT $holder' log"
        touch got
        kill -CONT $holder
        wait $!
        "#,
    );
}
