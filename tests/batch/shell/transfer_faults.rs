//! Limits, full disks and killed processes leave no partial file that looks whole.

use std::{fs, thread};

use nix::sched::{CloneFlags, unshare};
use piecework_fixture::network::enter_own_network;
use piecework_harness::host_test;

use super::{Account, Shell};

/// Runs `test` in a mount namespace in which `directory` is a disk of `mebibytes`.
pub(super) fn run_with_small_disk(
    account: Account,
    directory: &str,
    mebibytes: u32,
    test: impl FnOnce(&Shell) + Send,
) {
    let shell = Shell::new(account);
    shell.check(&format!("umask 077; mkdir -p source {directory}; touch source/input"));
    let options = format!("size={mebibytes}m,uid=$(stat -c %u {directory})");
    let mount = format!("mount --make-rprivate /; mount -t tmpfs -o {options} tmpfs {directory}");
    // Only a thread outside the namespace can remove the mount point.
    thread::scope(|scope| {
        scope.spawn(|| {
            unshare(CloneFlags::CLONE_NEWNS).unwrap();
            shell.check_as(Account::Root, &mount);
            test(&shell);
        });
    });
}

#[host_test(Root)]
fn files_that_exceed_the_store_leave_no_job_or_blob() {
    run_with_small_disk(Account::Root, "../data/content", 16, |shell| {
        let options = ["--allow-host-processes", "--content-quota=10Mi"];
        let mut server = shell.start_server(Account::Root, &options);
        shell.check(
            r#"
            refuses() { exits 2 piecework submit --host --upload source -- true; grep "$1" err; }
            truncate -s 257G source/input
            refuses 'limit of 256 GiB'
            head -c 12M /dev/urandom > source/input
            refuses quota
            fallocate -l 10M ../data/content/filler
            truncate -s 8M source/input
            refuses 'content store has room for only'
            piecework get jobs -o name | equals ''
            find ../data/content -path '*/blobs/*' | equals ''
            "#,
        );
        server.stop();
    });
}

#[host_test(Root)]
fn items_keep_their_files_until_a_disk_has_room() {
    for (directory, cause) in [("../data/content", "content store"), ("../data/node", "a copy")] {
        run_with_small_disk(Account::Root, directory, 64, |shell| {
            let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
            shell.check(&format!(
                r#"
                head -c 24M /dev/urandom > original
                fallocate -l 48M {directory}/filler
                piecework submit --name a --host --upload source --collect copy -- \
                    sh -c "echo ran >> $PWD/runs; cp $PWD/original copy"
                eventually 'piecework why a | grep "wait to store.*{cause}"'
                rm {directory}/filler
                timeout 60 piecework wait a
                piecework results a --dir saved
                cmp original saved/copy
                equals ran < runs
                "#
            ));
            server.stop();
        });
    }
}

#[host_test(Root)]
fn items_over_the_quota_hold_up_no_others_and_can_be_cancelled() {
    let shell = Shell::new(Account::Root);
    let options = ["--allow-host-processes", "--content-quota=1Mi"];
    let mut server = shell.start_server(Account::Root, &options);
    shell.check(
        r#"
        mkdir source; touch source/input
        options='--host --upload source --collect model --cpus 0.1'
        piecework submit --name a $options --array 1-4 -j4 -- \
            sh -c 'head -c 2M /dev/urandom > model'
        eventually 'piecework why a | grep "4 Pods.*--content-quota"'
        timeout 60 piecework run --attach $options -- touch model
        timeout 150 piecework wait a 2> log &
        eventually 'grep "job/a: items of 4 Pods wait to store.*--content-quota" log'
        piecework cancel a
        exits 1 wait $!
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn full_working_directory_truncates_no_input_or_result() {
    run_with_small_disk(Account::Rootless, "disk", 16, |shell| {
        shell.check(
            r#"
            run() { TMPDIR=$PWD/disk timeout 60 piecework run --host --upload source "$@"; }
            head -c 8M /dev/urandom > source/input
            fallocate -l 12M disk/filler
            run -- cmp input $PWD/source/input 2> log &
            eventually 'grep "was interrupted.*No space left" log'
            rm disk/filler
            wait $!

            for batch in '--batch off' '--batch 2'; do
                exits 1 run --array 0-0 $batch --collect copy -- \
                    sh -c 'cat input input > copy; true'
                grep 'may be cut short' err
                [ ! -e source/copy ]
            done
            "#,
        );
    });
}

#[host_test(Root)]
fn files_that_do_not_fit_on_the_client_can_be_downloaded_later() {
    run_with_small_disk(Account::Rootless, "disk", 16, |shell| {
        shell.check(
            r#"
            head -c 17M /dev/urandom > original
            touch disk/input
            exits 1 timeout 60 piecework run --name a --host --upload disk --collect copy -- \
                cp $PWD/original copy
            grep 'piecework results a --dir' err
            [ "$(ls -A disk)" = input ]
            piecework results a --dir saved
            cmp original saved/copy
            "#,
        );
    });
}

#[host_test(Root, Program("/usr/bin/python3"))]
fn transfers_can_be_repeated_after_the_client_or_agent_is_killed() {
    enter_own_network();
    let shell = Shell::new(Account::Root);
    let mut server = shell.start_server(Account::Root, &["--no-agent"]);
    fs::write(shell.path("home/work/proxy.py"), include_str!("stalling_proxy.py")).unwrap();
    shell.check(include_str!(
        "transfer_faults/transfers_can_be_repeated_after_the_client_or_agent_is_killed.bash"
    ));
    server.stop();
}

#[host_test(Root, Program("/usr/bin/python3"))]
fn output_and_files_arrive_through_connections_that_are_shorter() {
    let shell = Shell::new(Account::Root);
    let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    fs::write(shell.path("home/work/proxy.py"), include_str!("cutting_proxy.py")).unwrap();
    shell.check(
        r#"
        trap 'kill $(jobs -p) || true; wait' EXIT
        port=$(grep -oP 'https://127.0.0.1:\K\d+' ../data/kubeconfig)
        python3 proxy.py $port > port &
        eventually test -s port
        sed "s/:$port/:$(cat port)/" ../data/kubeconfig > kubeconfig
        mkdir source; touch source/input
        head -c 12M /dev/urandom > big
        piecework submit --name a --host --upload source --collect copy -- \
            sh -c "tee copy < $PWD/big"
        piecework wait a
        unset PIECEWORK_DATA_DIR
        export KUBECONFIG=$PWD/kubeconfig

        piecework results a | cmp - big
        [ $(($(paste -sd+ received))) -lt 20000000 ]
        piecework results a --dir saved
        cmp big saved/copy
        piecework run --host -- cat big 2> log | cmp - big
        if grep ServiceError log; then exit 1; fi
        "#,
    );
    server.stop();
}
