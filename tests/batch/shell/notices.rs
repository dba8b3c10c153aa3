//! The command of `--on-failure` runs once for each failure, as its caller.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell, transfer_faults::run_with_small_disk};

#[smoke_test(Root, Program("newuidmap"))]
fn run_waits_for_the_notice_and_keeps_its_exit_code() {
    let script = include_str!("notices/run_waits_for_the_notice_and_keeps_its_exit_code.bash");
    Shell::with_busybox(Account::Rootless).check(script);
}

#[host_test(Root)]
fn notice_runs_once_despite_a_killed_server_a_full_queue_and_deletion() {
    let shell = Shell::new(Account::Root);
    let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    let submit = r#"
        submit() {
            WORD=$1 piecework submit --name "$1" --ttl-after-failure 0s --host "${@:2}" \
                --on-failure 'until [ -e deliver ]; do sleep 0.05; done; cat >> "$WORD.mail"' \
                --shell -- 'touch "$WORD.started"; until [ -e "$WORD.go" ]; do sleep 0.05; done
                    echo disk full; exit 7'
        }
    "#;
    let before = r#"
        for name in early late cancelled; do
            submit $name --cpus 0.01
            eventually test -e $name.started
        done
        piecework submit --name backlog --host --array 1-200 -j 200 --cpus 0.5 -- sleep 600
        piecework cancel cancelled
        touch early.go
        eventually 'piecework why early | grep "was submitted"'
        piecework delete job/early --wait=false
    "#;
    shell.check(&[submit, before].concat());
    server.kill();
    shell.check("touch late.go");
    let _server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(
        r#"
        touch deliver
        eventually 'piecework get jobs -o name | xargs | grep -x job.batch/backlog'
        for name in early late; do
            grep -c '| disk full' $name.mail | equals 1
            piecework why $name | grep -E 'job/.*-notice-.*, succeeded'
        done
        piecework history | grep -c -e -notice- | equals 2
        "#,
    );
}

#[host_test(Root)]
fn notice_is_refused_without_host_processes() {
    let shell = Shell::new(Account::Root);
    let _server = shell.start_server(Account::Root, &[]);
    shell.check(
        r#"
        exits 2 piecework submit --image busybox --on-failure true -- false
        grep -e '--on-failure.*--allow-host-processes' err
        piecework get jobs,secrets -o name | equals ''
        exits 0 piecework submit --dry-run --image busybox --on-failure true -- false
        grep -e '--on-failure, and fails on Kubernetes' err

        piecework submit --dry-run -o json --image busybox --on-failure true -- false |
            sed 's/uid\\":0/uid\\":1/' > foreign.json
        exits 2 timeout 60 piecework run foreign.json
        grep "is another user's" err
        "#,
    );
}

#[host_test(Root)]
fn notice_has_the_shell_and_functions_of_a_command() {
    Shell::new(Account::Root).check(
        r#"
        tell() { cat &> told; }
        cd() { false; }
        export -f tell cd
        exits 1 piecework run --name a --host --on-failure 'false | true || tell' -- false
        grep 'job/a failed' told
        "#,
    );
}

#[host_test(Root, Program("script"))]
fn notice_reads_the_report_whatever_the_input_of_the_run() {
    Shell::new(Account::Root).check(
        r#"
        run='timeout --foreground 30 piecework run --name a --host --on-failure "cat >> mail"'
        exits 1 script -qec "$run -- false" /dev/null
        exits 1 script -qec "$run -it -- false" /dev/null
        echo unread | { exits 1 eval "$run -- false"; cat; } | tail -n 1 | equals unread
        grep -c 'job/a failed' mail | equals 3
        "#,
    );
}

/// Runs a script beside a server whose data directory is a small disk.
fn check_on_small_disk(mebibytes: u32, script: &str) {
    run_with_small_disk(Account::Root, "../data", mebibytes, |shell| {
        shell.check("chmod 700 ../data");
        let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
        shell.check(script);
        server.stop();
    });
}

#[host_test(Root)]
fn each_run_that_fills_the_disk_sends_its_notice() {
    let script = r#"
        piecework submit --name a --schedule '@every 5s' --host --on-failure 'cat >> mail' \
            --shell -- 'cat /dev/zero >> ../data/backup'
        eventually '[ $(grep -c "No space left" mail) -ge 2 ]'
        rm ../data/backup
        piecework delete cronjob a
    "#;
    check_on_small_disk(200, script);
}

/// This disk is too small for the store's own reserve, so even creating the Job needs space.
#[host_test(Root)]
fn schedule_sends_its_notice_after_another_file_has_filled_the_disk() {
    let script = r#"
        piecework submit --name a --schedule '@every 5s' --host --on-failure 'cat >> mail' -- false
        exits 1 cp /dev/zero ../data/filler
        eventually 'grep "exit code 1" mail'
        rm ../data/filler
        piecework delete cronjob a
    "#;
    check_on_small_disk(60, script);
}
