//! A stopped server names the Pods that go on, and one command ends them.

use piecework_harness::host_test;

use super::{Account, Shell};

/// Applies a StatefulSet that appends `start` and `stop` to a file in its claim.
const FUNCTIONS: &str = include_str!("shutdown/functions.bash");

fn check(account: Account, script: &str) {
    Shell::with_busybox(account).check(&[FUNCTIONS, script].concat());
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn the_printed_command_ends_all_pods_and_keeps_claims_and_results(account: Account) {
    check(account, include_str!("shutdown/printed_command.bash"));
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn a_personal_server_says_what_goes_on_and_how_long_it_stays() {
    let script = r#"
        exits 0 piecework server --start
        grep 'kubectl does not keep it running.*piecework with -- bash' err
        piecework apply -f db.yaml
        eventually "read_events | grep start"
        kill -KILL "$(grep -o '"pid":[0-9]*' ../data/server.json | cut -d: -f2)"
        exits 0 piecework server --stop
        grep 'has kept its work' err
        grep 'still runs 1 Pod (default/db-0)' err

        piecework server --start
        piecework server --shutdown
        read_events | equals 'start stop'
        has_ended_everything
        exits 2 piecework server --shutdown --data-dir missing
        test ! -e missing"#;
    check(Account::Rootless, script);
}

#[host_test(Root)]
fn host_items_end_on_a_host_without_user_namespaces() {
    let script = r#"
        trap 'piecework server --shutdown' EXIT
        piecework submit --name a --host -- sh -c \
            '[ -e pid ] || { sleep 1000 & echo $! > pid; wait; }; echo done'
        eventually '[ -s pid ]'
        piecework server --shutdown
        eventually "! grep -qs . /proc/$(cat pid)/cmdline"
        piecework server --start
        piecework wait a
        piecework results a | equals done"#;
    Shell::new(Account::WithoutUserNamespaces).check(script);
}
