//! What one account wrote never acts with the rights of another who reads it.

use std::process::{Command, Stdio};

use piecework_fixture::Server;
use piecework_harness::host_test;

use super::{Team, run_checked};

const PRELUDE: &str = concat!(include_str!("../../prelude.bash"), "set -x\n");

/// Runs a bash script in [`Team::path`], with the team's data directory as the default.
#[track_caller]
fn check_as_root(team: &Team, script: &str) {
    run_checked(
        Command::new("timeout")
            .args(["120", "bash", "-c", &[PRELUDE, script].concat()])
            .env_clear()
            .env("HOME", team.path())
            .env("PATH", format!("{}/bin:/usr/bin:/bin", team.path().display()))
            .env("PIECEWORK_DATA_DIR", team.path().join("data"))
            .env("PIECEWORK_TEAM_SOCKET", team.path().join("run/team.sock"))
            .current_dir(team.path())
            .stdin(Stdio::null()),
    );
}

#[host_test(Root)]
fn a_members_record_runs_as_the_member_or_not_at_all() {
    let mut team = Team::start(&[]);
    team.bob.ok("piecework run --attach --name a --image busybox --mount $PWD:/h -- touch /h/made
        rm made");
    team.server.stop();
    check_as_root(
        &team,
        r#"
        mkdir copied; cp -r data/history copied
        piecework store backup backup
        piecework store restore backup --data-dir restored
        for directory in data restored; do
            exits 2 piecework rerun a -n bob --data-dir $directory
            grep 'no server is running' err
        done
        exits 2 piecework rerun a -n bob --data-dir copied
        piecework server --stop --data-dir copied
        [ ! -e home/bob/made ]
        "#,
    );
    team.server = Server::start_in(&team.path().join("data"), &[]);
    check_as_root(
        &team,
        r#"
        piecework rerun a -n bob
        [ $(stat -c %U home/bob/made) = bob ]
        kubectl --kubeconfig data/kubeconfig annotate namespace bob piecework.dev/account-
        exits 2 piecework rerun a -n bob
        grep 'account bob:42002' err
        "#,
    );
}

#[host_test(Root)]
fn a_members_job_gets_neither_the_directory_nor_the_input_of_the_caller() {
    let team = Team::start(&[]);
    team.bob.ok("piecework run --attach --name a --image busybox --collect .made -- touch .made
        rm .made; piecework rerun a; rm .made
        echo text | piecework run --attach --name reader --host -i -- cat");
    check_as_root(
        &team,
        r#"
        mkdir source
        for command in 'rerun a' 'rerun a --detach --upload source' 'rerun reader' \
            'run --attach --image busybox --collect .made -- touch .made'; do
            exits 2 piecework ${command/ / -n bob }
            grep -E 'belongs? to bob' err
        done
        piecework rerun a -n bob --detach
        piecework wait job/a-rerun-2 -n bob
        piecework results a -n bob --dir named
        [ -e named/.made ]
        [ ! -e .made ]
        "#,
    );
}

#[host_test(Root)]
fn a_partial_rerun_compares_the_options_of_a_members_job_but_reads_none_of_its_files() {
    let team = Team::start(&[]);
    team.bob.ok("echo 'test $1 != 2' > s.sh
        piecework run --attach --name a --image busybox --here --array 0-2 -- sh s.sh {} && false
        piecework run --attach --name c --host -- true
        piecework run --attach --name b --image busybox --array 0-2 -- test {} != 2 && false
        echo true > s.sh");
    check_as_root(
        &team,
        r#"
        exits 2 piecework rerun a -n bob --failed
        grep 'cannot rerun' err && false
        grep 's.sh has changed (2 items)' err
        exits 2 piecework rerun c -n bob
        grep "takes its variables from its user's shell" err
        exits 1 piecework rerun b -n bob --failed
        grep keep err && false
        exits 2 piecework rerun b -n bob --failed --env SEED=2
        grep -e '--env SEED has changed (2 items)' err
        "#,
    );
}

#[host_test(Root)]
fn a_rerun_does_not_make_a_job_the_administrators_own() {
    let team = Team::start(&[]);
    check_as_root(
        &team,
        r#"
        export KUBECONFIG=data/kubeconfig
        kubectl create rolebinding carol --clusterrole edit --user carol
        piecework submit --name a --image busybox --collect .made --dry-run -- touch .made |
            kubectl create --as carol -f -
        piecework wait job/a
        piecework rerun a --detach
        piecework wait job/a-rerun-1
        exits 2 piecework rerun a-rerun-1
        grep 'belongs to carol' err
        "#,
    );
}

#[host_test(Root)]
fn variables_are_never_written_to_another_accounts_namespace() {
    let team = Team::start(&[]);
    team.bob.ok(r#"
        piecework kubeconfig
        piecework submit --name a --host --dry-run -- sh -c 'echo "mark=$MARK"' > job.yaml
        kubectl patch --local -f job.yaml -o yaml --type json -p '[
            {"op": "remove", "path": "/spec/template/spec/initContainers"},
            {"op": "add", "path": "/spec/template/spec/securityContext/runAsUser", "value": 0},
            {"op": "add", "path": "/spec/template/spec/containers/0/securityContext",
             "value": {"runAsUser": 42002}}]' > forged.yaml
        kubectl create -f forged.yaml
        piecework wait job/a
        "#);
    check_as_root(
        &team,
        r#"
        export MARK=secret KUBECONFIG=data/kubeconfig
        # With this, an attempt to create a Secret would be the first error.
        kubectl create quota none -n bob --hard secrets=0
        kubectl wait quota/none -n bob --for jsonpath='{.status.hard.secrets}'=0
        exits 2 piecework submit -n bob --host -- true
        grep 'runAsUser must be 42002' err
        exits 0 piecework rerun a -n bob
        grep -x mark= out
        piecework delete job a -n bob
        exits 0 piecework run --attach -n bob home/bob/forged.yaml
        grep -x mark= out
        "#,
    );
}

#[host_test(Root)]
fn root_runs_nothing_from_a_users_own_data_directory() {
    let team = Team::start(&["--no-agent"]);
    team.eve.ok("piecework run --data-dir own --name a --host -- true
        piecework rerun --data-dir own a");
    check_as_root(
        &team,
        r#"
        exits 2 piecework rerun a --data-dir home/eve/own
        grep 'belongs to user 42003' err
        PIECEWORK_DATA_DIR=home/eve/own exits 2 piecework get jobs
        grep 'belongs to user 42003' err
        cp -r home/eve/own copied
        exits 2 piecework rerun a --data-dir copied
        grep 'belongs to eve' err
        "#,
    );
}

#[host_test(Root)]
fn a_members_schedule_runs_as_the_member_and_only_they_replace_it() {
    let team = Team::start(&[]);
    let schedule = "piecework submit --name b --schedule '7 3 29 2 *'";
    for word in ["old", "new"] {
        team.bob
            .ok(&format!("WORD={word} {schedule} --host -- sh -c 'echo $WORD `id -un` > made'"));
    }
    check_as_root(
        &team,
        &format!(
            "exits 2 {schedule} -n bob --image busybox -- true
            grep 'cannot replace cronjob/b: it belongs to bob' err"
        ),
    );
    let script = "piecework trigger b; piecework wait b; piecework history b; cat made";
    assert!(team.bob.ok(script).ends_with("\nnew bob\n"));
}

#[host_test(Root)]
fn a_notice_has_only_the_rights_of_the_member() {
    let team = Team::start(&[]);
    let member = r#"
        WORD=bobs exits 1 piecework run --attach --name a --host \
            --on-failure 'echo "$(id -un) $WORD" >> mail' -- false
        eventually 'piecework why a | grep "notice.*succeeded"'
        piecework get jobs -o json | grep '"piecework.dev/submitter"' | sort -u | wc -l | equals 1

        piecework submit --dry-run -o json --name forged --host --on-failure 'touch forged' -- false |
            sed 's/uid\\":42002/uid\\":0/' | piecework apply -f -
        eventually 'piecework why forged | grep "could not be created.*runAsUser must be 42002"'
        [ ! -e forged ]
    "#;
    team.bob.ok(&[PRELUDE, member].concat());
    check_as_root(
        &team,
        r#"
        exits 2 piecework rerun a -n bob --on-failure true
        exits 2 piecework submit -n bob --image busybox --on-failure true -- false
        grep -e --on-failure err
        WORD=roots exits 2 piecework rerun a -n bob --detach
        grep "takes its variables from its user's shell" err
        cat home/bob/mail | equals 'bob bobs'
        "#,
    );
}
