//! Commands on a node whose disk is full or whose runner dies, with and without batches.

use piecework_harness::host_test;

use super::{Account, Shell, transfer_faults::run_with_small_disk};

/// Runs a script beside a server whose logs and journals are on a small disk, which `sh fill` fills.
fn check_on_small_disk(script: &str) {
    run_with_small_disk(Account::Root, "../data", 200, |shell| {
        shell.check("chmod 700 ../data; ln -s ../data disk");
        shell.check("echo 'cat /dev/zero > disk/filler 2> /dev/null' > fill");

        // With any threshold, the item could be evicted while the disk is full.
        let options = ["--allow-host-processes", "--eviction-hard="];
        let mut server = shell.start_server(Account::Root, &options);
        shell.check(script);
        server.stop();
    });
}

#[host_test(Root)]
fn output_waits_for_disk_space_without_using_the_timeout() {
    let script = r#"
        { head -c 5000000 /dev/urandom; printf 'a\r\n\rb'; } > bytes
        for batch in off 2; do
            sh fill || truncate -s -6M disk/filler
            piecework submit --name a$batch --host --timeout 2s --array 0-0 --batch $batch -- \
                sh -c 'cat bytes'
            eventually "piecework why a$batch | grep 'no room'"
            rm disk/filler
            piecework wait a$batch
            piecework results a$batch | cmp bytes -
        done
    "#;
    check_on_small_disk(script);
}

#[host_test(Root)]
fn killed_runner_does_not_fail_its_item() {
    Shell::new(Account::Root).check(
        r#"
        for batch in '--batch off' '--batch 2'; do
            piecework run --name a --host --array 0-0 $batch -- \
                sh -c 'if mkdir once; then kill -KILL $PPID; fi'
            piecework history a -o json | grep RunnerFailed
            rmdir once
        done
        exits 1 timeout 60 piecework run --host -- sh -c 'kill $PPID; exit 3'
        grep '1 attempt failed with exit code 3' err
        "#,
    );
}

#[host_test(Root)]
fn item_whose_journal_is_lost_runs_again() {
    let script = r#"
        for batch in off 2; do
            piecework run --attach --name a$batch --host --array 0-0 --batch $batch -k -- sh -c \
                'echo whole; ! mkdir once || truncate -s 40 $(find disk/ -name frames)' > copy
            equals whole < copy
            rmdir once
        done
        piecework history aoff -o json | grep ResultLost
    "#;
    check_on_small_disk(script);
}
