//! Commands whose data directory is nearly full or cannot be cleaned up.

use piecework_harness::host_test;

use super::{Account, Shell, transfer_faults::run_with_small_disk};

#[host_test(Root)]
fn command_runs_on_a_nearly_full_disk() {
    let script = r#"
        touch ../data/piecework-data-dir
        fallocate -l 1080M ../data/filler
        piecework run --host -- echo hi | equals hi
        piecework run --host --upload source --collect result -- touch result
    "#;
    run_with_small_disk(Account::Root, "../data", 1100, |shell| shell.check(script));
}

#[host_test(Root)]
fn program_that_fills_the_disk_keeps_its_outcome() {
    let script = r#"
        exits 1 timeout -k 5 60 piecework run --name full --host -- \
            sh -c 'cat /dev/zero > ../data/filler || exit 7'
        grep 'cat: .*No space left' err
        piecework history full -o json | grep '"exitCode":7'
    "#;
    for (account, mebibytes) in [(Account::Root, 20), (Account::Root, 200), (Account::Rootless, 60)]
    {
        run_with_small_disk(account, "../data", mebibytes, |shell| shell.check(script));
    }
}

#[host_test(Root)]
fn host_command_ignores_disk_pressure() {
    let shell = Shell::new(Account::Root);
    let options = ["--allow-host-processes", "--eviction-hard=nodefs.available<1Ei"];
    let mut server = shell.start_server(Account::Root, &options);
    shell.check("timeout 60 piecework run --attach --host -- echo hi | equals hi");
    server.stop();
}

#[host_test(Root)]
fn failed_cleanup_does_not_fail_a_run() {
    let script = r#"
        exits 0 piecework run --host -- \
            sh -ec 'cd ../data/run-*; mkdir busy; mount -t tmpfs tmpfs busy'
        grep 'failed to clean up' err
    "#;
    run_with_small_disk(Account::Root, "../data", 200, |shell| shell.check(script));
}

#[host_test(Root)]
fn another_file_that_fills_the_disk_erases_no_result() {
    let script = r#"
        piecework run --name a --host --array 1-8 -- head -c 10000000 /dev/urandom > /dev/null
        free=$(df -B1 --output=avail ../data | tail -1)
        fallocate -l $((free - 8000000)) ../data/filler
        piecework run --host -- true
        piecework results a | wc -c | equals 80000000
    "#;
    run_with_small_disk(Account::Root, "../data", 400, |shell| shell.check(script));
}

#[host_test(Root)]
fn results_are_readable_without_any_free_space() {
    let script = r#"
        piecework run --name a --host --array 10,300000 -k -- head -c {} /dev/urandom > expected
        exits 1 cp /dev/zero ../data/filler
        timeout 60 piecework results a > actual
        cmp actual expected
    "#;
    run_with_small_disk(Account::Root, "../data", 60, |shell| shell.check(script));
}
