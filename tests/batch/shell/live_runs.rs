//! Tests that reach a `piecework run` from a second terminal.

use piecework_harness::host_test;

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

#[host_test(Root)]
fn a_run_is_watched_to_its_end() {
    let script = r#"
        for option in --no-history ''; do
            rm -f live.* follow
            start live $option; run=$!
            piecework wait live > waited & waiter=$!
            piecework logs -f live > follow 2> follow.err & follower=$!
            eventually 'grep "up a" follow && grep "up b" follow'
            eventually 'piecework logs live | grep -c up | grep 2'
            eventually 'piecework why live | grep "Running items: 0 (.*a), 1 (.*b)"'
            eventually 'piecework top | grep ^live'
            exits 0 piecework queue
            exits 1 piecework results live
            touch live.go
            wait $run; wait $waiter; wait $follower
            grep completed waited
            sort follow | xargs | equals 'down a down b up a up b'
        done
    "#;
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn runs_are_steered_beside_a_server() {
    let shell = Shell::new(Account::Rootless);
    let _server = shell.start_server(Account::Rootless, &[]);
    check(
        &shell,
        r#"
        piecework submit --name queued --host -- sleep 600
        start one; one=$!
        start two --no-history; two=$!
        start three; three=$!
        eventually 'piecework top -o json | grep -cE "name.: .(one|two|three|queued)" | grep 4'
        piecework queue | grep -c 'queue of a' | equals 3

        piecework suspend one; rm one.a one.b
        eventually '! piecework top job/one'
        piecework resume one
        eventually '[ -e one.a ] && [ -e one.b ]'

        exits 0 piecework cancel one two
        exits 1 wait $one; exits 1 wait $two
        grep -i cancelled one.err
        exits 0 piecework cancel --all
        sort out | xargs | equals 'job/queued cancelled job/three cancelled'
        exits 1 wait $three; exits 1 piecework wait queued
        "#,
    );
}

#[host_test(Root)]
fn a_stopped_or_killed_run_fails_its_readers() {
    check(
        &Shell::new(Account::Rootless),
        r#"
        start live; run=$!
        kill -STOP $run
        eventually "grep 'State:.T' /proc/$run/status"
        exits 2 piecework cancel live; grep "kill -CONT $run" err
        exits 2 piecework cancel --all
        exits 1 piecework logs -f live --all
        exits 0 piecework why live
        kill -CONT $run

        piecework wait live 2> waiting & waiter=$!
        piecework logs -f live > follow & follower=$!
        eventually 'grep "up a" follow && grep Using waiting'
        kill -KILL $run
        exits 1 wait $follower
        if wait $waiter; then false; fi

        mkfifo pipe
        piecework run --name input --host -i -- sh -c 'touch input; cat' <> pipe &
        eventually '[ -e input ]'
        exits 2 piecework suspend input; grep Ctrl-Z err
        piecework cancel input; exits 1 wait $!
        "#,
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
