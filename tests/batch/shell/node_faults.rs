//! Commands on a node whose disk is full or whose runner dies, with and without batches.

use piecework_harness::host_test;

use super::{Account, Shell, transfer_faults::run_with_small_disk};

/// Runs a script beside a server whose logs and journals are on a small disk, which `sh fill` fills.
fn check_on_small_disk(script: &str) {
    run_with_small_disk(Account::Root, "../data", 200, |shell| {
        shell.check("chmod 700 ../data; ln -s ../data disk");
        shell.check("echo 'cat /dev/zero > disk/filler 2> /dev/null' > fill");
        let waiter = include_str!("await_failed_writes.sh");
        std::fs::write(shell.path("home/work/await_failed_writes"), waiter).unwrap();
        // With any threshold, the item could be evicted while the disk is full.
        let options = ["--allow-host-processes", "--eviction-hard="];
        let mut server = shell.start_server(Account::Root, &options);
        shell.check(script);
        server.stop();
    });
}

#[host_test(Root)]
fn output_waits_for_disk_space() {
    let script = r#"
        { head -c 500000 /dev/urandom; printf 'a\r\n\rb'; } > bytes
        for batch in '' '--array 0-0 --batch 2'; do
            piecework run --attach --host $batch -- \
                sh -c 'sh fill; cat bytes & sh await_failed_writes $PPID; rm disk/filler; wait' > copy
            cmp bytes copy
        done
    "#;
    check_on_small_disk(script);
}

#[host_test(Root)]
fn killed_runner_does_not_fail_its_item() {
    Shell::new(Account::Root).check(
        r#"
        for batch in '' '--batch 2'; do
            piecework run --name a --host --array 0-0 $batch -- \
                sh -c 'if mkdir once; then kill -KILL $PPID; fi'
            piecework history a -o json | grep RunnerFailed
            rmdir once
        done
        "#,
    );
}

/// An item that fails ends the wait for space, which keeps this test short.
#[host_test(Root)]
fn item_that_loses_output_runs_again() {
    let script = r#"
        # The sticky bit marks a log that has lost output.
        (eventually 'find disk/ -type f -perm -1000 | grep .'; rm disk/filler) &
        piecework run --attach --name a --host --array 0-1 -j1 -- sh -c \
            'test -e failed || { sh fill; echo first; touch failed; exit 3; }; echo whole' > copy
        [ "$(xargs < copy)" = 'whole whole' ]
        piecework history a -o json > attempts
        grep DiskFull attempts
        grep '"Lost"' attempts
    "#;
    check_on_small_disk(script);
}
