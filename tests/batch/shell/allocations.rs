//! Commands and temporary agents that have a part of a host for a limited time.

use std::{fs, process::Command};

use piecework_fixture::{repository, text};
use piecework_harness::host_test;

use super::{Account, PRELUDE, Shell};
use crate::onboarding::guide::page::Page;

/// Defines `fit.sh`. An item above the number in `~/limit` waits, and exits with 0 on SIGTERM.
const SWEEP: &str = r#"
    cat > fit.sh <<'END'
#!/bin/bash
trap 'exit 0' TERM
echo "item $1"
until [ "$1" -le "$(cat ~/limit)" ]; do touch ~/waiting/$$; sleep 0.05; done
seq "$1"000 | gzip -n
mkdir -p out
seq "$1" 5000 | gzip -n > "out/$1.gz"
END
    chmod +x fit.sh
    allow() { echo $1 > ~/limit; }
    await_items() { eventually "ls ~/waiting | tail -n +$1 | grep ."; }
    mkdir ~/waiting
"#;

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn temporary_agents_hand_back_their_items() {
    let shell = Shell::new(Account::Rootless);
    let _server = shell.start_server(Account::Rootless, &["--no-agent"]);
    let script = r#"
        trap 'kill $(jobs -p) || true' EXIT
        start_agent() { piecework agent --temporary "$@" & agent=$!; }
        allow 2
        for batch in off 6; do
            piecework submit --name a$batch --host --shared-dir --array 1-4 -j1 --batch $batch \
                -- ./fit.sh {}
        done
        start_agent
        await_items 2
        # An item exits before its runner is signalled, and the runner before the agent.
        for item in $(ls ~/waiting); do
            runner=$(ps -o ppid= $item)
            kill -STOP $runner
            kill $item
            eventually "ps -o stat= $item | grep Z"
            kill $runner
            kill -CONT $runner
            eventually "! ps $runner"
        done
        kill -HUP $agent
        wait $agent
        eventually 'nodes=$(piecework get nodes -o name) && [ -z "$nodes" ]'

        allow 4
        rm ~/waiting/*
        mkdir gone
        (cd gone; piecework submit --name b --host --shared-dir -j1 -- true)
        rmdir gone
        start_agent
        for item in {1..4}; do ./fit.sh $item; done > expected
        for batch in off 6; do
            piecework wait a$batch
            piecework results a$batch | cmp expected -
        done
        rm -r out
        exits 1 piecework wait b
        piecework why b | grep "working directory $PWD/gone"

        # systemd ends a session with SIGTERM and then SIGHUP.
        piecework submit --name c --host --shared-dir -- bash -c '
            [ ! -e term ] || exec echo again
            trap "touch term" TERM; trap "exit 0" HUP
            echo $PPID > runner; while :; do sleep 0.05; done'
        eventually 'test -s runner'
        kill $(cat runner)
        eventually 'test -e term'
        kill -HUP $(cat runner)
        piecework wait c
        piecework results c | equals again

        piecework submit --name d --host --shared-dir -- ./fit.sh 5
        await_items 1
        # The server reaches the agent, whose certificate has only its name.
        eventually "piecework logs d | grep 'item 5'"
        kill -KILL $agent
        eventually '! ps $(ls ~/waiting)'
        # The server's teardown would wait until the node is removed.
        piecework delete job d
        piecework delete pods --all --force
        piecework agent --temporary --idle-timeout 1s
        ls ~/data | { ! grep run-; }
    "#;
    shell.check(&[SWEEP, script].concat());
}

#[host_test(Root, KernelFile("/sys/fs/cgroup/memory/memory.limit_in_bytes"))]
fn items_stay_inside_the_enclosing_cgroup() {
    Shell::new(Account::Root).check(
        r#"
        outer=/sys/fs/cgroup/memory$(sed -n 's/.*:memory://p' /proc/self/cgroup)
        limited=$(mktemp -d -p $outer)
        trap 'echo $$ > $outer/tasks; find $limited -type d -delete' EXIT
        chmod 755 $limited
        echo 600M > $limited/memory.limit_in_bytes
        echo 0 > $limited/memory.swappiness
        mkdir $limited/step
        echo $$ > $limited/step/tasks

        exits 2 piecework run --host --memory 1Gi -- true
        grep 'at most 600Mi' err
        SLURM_CPUS_ON_NODE=1 SLURM_MEM_PER_CPU=500 exits 2 piecework run --host --memory 1Gi -- true
        grep 'at most 500Mi' err
        piecework run --host -- grep :memory: /proc/self/cgroup | grep "${limited##*/}/piecework/"

        # The items of another user get no cgroup of their own.
        rm -r ../data; chown nobody .. .
        user='setpriv --reuid=65534 --regid=65534 --clear-groups'
        for batch in off 2; do
            exits 1 $user piecework run --name a --host --array 1-1 --batch $batch -- \
                sh -c 'exec tail /dev/zero'
            $user piecework why a | grep OOMKilled
        done
        "#,
    );
}

#[host_test(Root, Program("sbatch"), Program("/usr/sbin/slurmctld"), Program("/usr/sbin/slurmd"))]
fn slurm_guide_works_across_ended_allocations() {
    let shell = Shell::new(Account::Rootless);
    let blocks = Page::read("docs/how-to/slurm.md").blocks;
    let names = ["single", "server", "submit", "results", "shared"];
    for (name, block) in names.iter().zip(&blocks) {
        fs::write(shell.path(&format!("home/{name}")), &block.text).unwrap();
    }
    let script = r#"
        trap 'squeue; tail -n 30 slurm-*.out ~/server.log' EXIT
        running() { squeue --noheader --states=running --format=%i; }
        await_end() { eventually "! squeue --noheader --format=%i | grep -x $1"; }
        # Slurm needs up to 30 s to notice.
        expire() { scontrol update job $1 EndTime=now+1; }
        crash() { kill -KILL $(pgrep -o -x -f 'piecework agent --temporary'); }
        end_allocation() {
            await_items 1
            job=$(running)
            $1 $job
            await_end $job
            rm ~/waiting/*
        }
        compare() { cmp ~/shell/output $1; diff -r ~/shell/out out; rm -r out $1; }
        allow 12
        mkdir ~/shell
        (cd ~/shell; for item in {1..12}; do ../work/fit.sh $item; done > output)

        allow 4
        . ~/single
        end_allocation scancel
        allow 12
        . ~/single
        eventually '[ -z "$(squeue --noheader)" ]'
        compare fit.out

        . ~/server &> ~/server.log &
        eventually 'grep ready ~/server.log'
        allow 4
        . ~/submit
        end_allocation expire
        allow 8
        eventually 'piecework get job sweep | grep 8/12'
        find ~/waiting -type f -delete
        end_allocation crash
        allow 12
        . ~/results
        mv saved/out .
        compare sweep.out
        piecework get nodes -o name | wc -l | equals 1
        . ~/shared
        compare shared.out
    "#;
    let user = shell.enter(Account::Rootless);
    let mut command = Command::new(repository().join("testing/fixture/with-slurm"));
    command.arg("2").arg(user.get_program()).args(user.get_args());
    command.env_clear().envs(user.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.args(["bash", "-c", &[PRELUDE, SWEEP, script].concat()]);
    let output = command.current_dir(shell.path("home/work")).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
}
