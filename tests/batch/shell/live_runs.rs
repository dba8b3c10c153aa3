//! Tests that reach a `piecework run` from a second terminal.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell};

/// `start NAME OPTION...` runs the items a and b in the background, until `NAME.go` exists.
const START: &str = r#"
    trap 'kill -CONT $(jobs -p) 2>/dev/null && kill $(jobs -p) || true' EXIT
    start() {
        piecework run --name "$@" --host -j2 --each f=a,b -- sh -c \
            'echo up $1; touch $0.$1; until [ -e $0.go ]; do sleep 0.05; done; echo down $1' \
            $1 {f} > $1.out 2> $1.err &
        eventually "[ -e $1.a ] && [ -e $1.b ]"
    }
"#;

fn check(shell: &Shell, script: &str) {
    shell.check(&[START, script].concat());
}

#[smoke_test(Root)]
fn a_run_is_watched_to_its_end() {
    let script = include_str!("live_runs/a_run_is_watched_to_its_end.bash");
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn runs_are_steered_beside_a_server() {
    let shell = Shell::new(Account::Rootless);
    let _server = shell.start_server(Account::Rootless, &[]);
    check(&shell, include_str!("live_runs/runs_are_steered_beside_a_server.bash"));
}

#[host_test(Root)]
fn a_stopped_or_killed_run_fails_its_readers() {
    check(
        &Shell::new(Account::Rootless),
        include_str!("live_runs/a_stopped_or_killed_run_fails_its_readers.bash"),
    );
}

#[host_test(Root)]
fn only_its_user_reaches_a_run() {
    check(
        &Shell::new(Account::Root),
        r#"
        start live; run=$!
        chmod -R a+X ..
        other='setpriv --reuid 65534 --regid 65534 --clear-groups'
        exits 1 $other cat ../data/run-*/kubeconfig
        exits 2 $other piecework cancel live
        exits 2 $other piecework cancel --all
        touch live.go; wait $run
        "#,
    );
}

#[host_test(Root)]
fn quiet_runs_explain_only_failures() {
    Shell::new(Account::Rootless).check(
        r#"
        exits 0 piecework run --quiet --name q --resume --host --cpus 1 --array 1-2 -k \
            -- sh -c 'echo out $0; echo err $0 >&2' {}
        xargs < out | equals 'out 1 out 2'
        xargs < err | equals 'err 1 err 2'
        exits 0 piecework run -q --name q --resume --host --cpus 1 --array 1-2 -k \
            -- sh -c 'echo out $0; echo err $0 >&2' {}
        xargs < err | equals 'err 1 err 2'
        exits 1 piecework run -q --host -- sh -c 'exit 3'
        grep 'exit code 3' err
        "#,
    );
}
