//! The command of `--on-failure` runs once for each failure, as its caller.

use piecework_harness::host_test;

use super::{Account, Shell};

#[host_test(Root, Program("newuidmap"))]
fn run_waits_for_the_notice_and_keeps_its_exit_code() {
    let script = r#"
        # The pause shows that `run` waits for the notice.
        notice='sleep 0.3; { echo "$(id -u) $(umask) $PWD $WORD $PIECEWORK_FAILED_JOB {}"; cat; } >> mail'
        failing=(sh -c 'echo "\$(touch injected) \$\$ \$(HOME) %s"; exit 7')
        (umask 027; WORD=kept exits 1 piecework run --name a --image busybox --on-failure "$notice" \
            -- "${failing[@]}")
        head -n 1 mail | equals "$(id -u) 0027 $PWD kept a {}"
        grep 'exit code 7' mail
        grep -F '| $(touch injected) $$ $(HOME) %s' mail
        [ ! -e injected ]
        exits 0 piecework why a
        grep -E 'command, job/a-notice-.{5}, succeeded' out
        grep -v on-failure out | diff - <(tail -n +2 mail)

        WORD=again exits 1 piecework rerun a -- no-such-program
        grep -c "again a {}" mail | equals 1
        piecework rerun a -- true
        grep -c 'job/a failed' mail | equals 2

        exits 1 piecework run --name b --host --on-failure 'echo no mailer; exit 3' -- false
        grep '| no mailer' err
        exits 0 piecework why b
        exits 0 $(grep -o 'piecework why b-notice-.*' out)
        grep 'exit code 3' out
        exits 1 piecework rerun b --on-failure 'touch replaced'
        [ -e replaced ]
        exits 2 piecework run --host --on-failure ' ' -- false

        mkdir gone
        notice='touch relative || cat > "$TOP/orphaned"'
        TOP=$PWD exits 1 env -C gone piecework run --host --on-failure "$notice" -- \
            sh -c 'rmdir "$PWD"; exit 4'
        grep 'exit code 4' orphaned
    "#;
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
