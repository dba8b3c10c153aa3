//! `wait`, `why` and `logs` treat a Job and its reruns as one.

use piecework_harness::host_test;

use super::{Account, Shell};

#[host_test(Root)]
fn readers_take_each_item_from_the_last_run_that_included_it() {
    let script =
        include_str!("reruns/readers_take_each_item_from_the_last_run_that_included_it.bash");
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn a_rerun_is_not_purged_before_the_results_that_it_supersedes() {
    let script = r#"
        piecework run --name p --host -- echo old
        exits 1 piecework rerun p -- false
    "#;
    let shell = Shell::new(Account::Root);
    shell.check(script);
    let _server = shell.start_server(Account::Root, &[]);
    let script = r#"
        exits 2 piecework delete jobrecord p-rerun-1
        grep 'supersedes the results of an earlier run' err
        exits 1 piecework wait p
        piecework history --purge
        exits 2 piecework results p-rerun-1
    "#;
    shell.check(script);
}

#[host_test(Root)]
fn a_deleted_job_is_not_continued_while_its_items_stop() {
    let script = r#"
        trap 'touch go' EXIT
        echo 'trap "" TERM; echo start >> log; until [ -e go ]; do sleep 0.1; done' > item
        job=(--name s --resume --host --grace-period 5m -- sh item)
        piecework submit "${job[@]}"
        eventually grep start log
        piecework delete job s
        exits 2 piecework rerun s
        grep 'some items still run' err
        piecework run --attach "${job[@]}" 2> notes &
        eventually grep waiting notes
        equals start < log
        touch go
        wait $!
    "#;
    let shell = Shell::new(Account::Root);
    let _server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(script);
}
