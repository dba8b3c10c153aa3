//! Commands on a node whose disk is full or whose runner dies, with and without batches.

use piecework_harness::host_test;

use super::{Account, Shell};

/// Moves the Pods' logs and journals to a small disk, which `sh fill` fills.
const SMALL_DISK: &str = r#"
    export PIECEWORK_DATA_DIR=$PWD/disk
    mkdir disk
    mount -t tmpfs -o size=200m,mode=0700 tmpfs disk
    trap 'umount --lazy disk' EXIT
    echo 'cat /dev/zero > disk/filler 2> /dev/null' > fill
"#;

#[host_test(Root)]
fn output_waits_for_disk_space() {
    let script = r#"
        { head -c 500000 /dev/urandom; printf 'a\r\n\rb'; } > bytes
        for batch in '' '--array 0-0 --batch 2'; do
            piecework run --host $batch -- \
                sh -c 'sh fill; cat bytes & sleep 0.5; rm disk/filler; wait' > copy
            cmp bytes copy
        done
    "#;
    Shell::new(Account::Root).check(&[SMALL_DISK, script].concat());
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
        (eventually test -e failed; sleep 2; rm disk/filler) &
        piecework run --name a --host --array 0-1 -j1 -- sh -c \
            'test -e failed || { sh fill; echo first; touch failed; exit 3; }; echo whole' > copy
        [ "$(xargs < copy)" = 'whole whole' ]
        piecework history a -o json > attempts
        grep DiskFull attempts
        grep '"Lost"' attempts
    "#;
    Shell::new(Account::Root).check(&[SMALL_DISK, script].concat());
}
