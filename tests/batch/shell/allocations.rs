//! Commands and temporary agents that have a part of a host for a limited time.

use std::{fs, process::Command};

use piecework_fixture::{repository, text};
use piecework_harness::{host_test, smoke_test};

use super::{Account, PRELUDE, Shell};
use crate::onboarding::guide::page::Page;

/// Defines `fit.sh`. An item above the number from `allow` waits, and exits with 0 on SIGTERM. The
/// script does not name the file with that number, which would then count as an input.
const SWEEP: &str = r#"
    cat > fit.sh <<'END'
#!/bin/bash
trap 'exit 0' TERM
echo "item $1"
until [ "$1" -le "$(cat ~/gate/*)" ]; do touch ~/waiting/$$; sleep 0.05; done
seq "$1"000 | gzip -n
mkdir -p out
seq "$1" 5000 | gzip -n > "out/$1.gz"
END
    chmod +x fit.sh
    allow() { echo $1 > ~/gate/limit; }
    await_items() { eventually "ls ~/waiting | tail -n +$1 | grep ."; }
    mkdir ~/waiting ~/gate
"#;

#[smoke_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn temporary_agents_hand_back_their_items() {
    let shell = Shell::new(Account::Rootless);
    let _server = shell.start_server(Account::Rootless, &["--no-agent"]);
    let script = include_str!("allocations/temporary_agents_hand_back_their_items.bash");
    shell.check(&[SWEEP, script].concat());
}

#[host_test(Root)]
fn items_have_the_variables_of_the_allocation_that_they_run_in() {
    let shell = Shell::new(Account::Root);
    let _server = shell.start_server(Account::Root, &["--no-agent"]);
    shell.check(
        r#"
        show='echo $SLURM_JOB_ID $SLURM_CPUS_ON_NODE $SLURM_MEM_PER_NODE $SCRATCH $PMI_RANK'
        allocation='SLURM_JOB_ID=10 SLURM_CPUS_ON_NODE=2 SLURM_MEM_PER_NODE=2048 SCRATCH=/10'
        share='--cpus 1 --memory 400Mi'
        env $allocation piecework run --host $share --shell -- "$show" | equals '10 1 400 /10'

        submit() {
            SLURM_JOB_ID=9 PMI_RANK=3 SLURM_MEM_PER_NODE=100 \
                piecework submit --host --shared-dir --shell "$@" -- "$show"
        }
        submit --name whole
        submit --name part --array 1-1 --batch 2 $share
        env $allocation piecework agent --temporary --allow-host-processes --idle-timeout 3s
        piecework results whole | equals '10 2 2048 /10'
        piecework results part | equals '10 1 400 /10'
        "#,
    );
}

#[host_test(Root, KernelFile("/sys/fs/cgroup/memory/memory.limit_in_bytes"))]
fn items_stay_inside_the_enclosing_cgroup() {
    Shell::new(Account::Root)
        .check(include_str!("allocations/items_stay_inside_the_enclosing_cgroup.bash"));
}

#[host_test(Root, Program("sbatch"), Program("/usr/sbin/slurmctld"), Program("/usr/sbin/slurmd"))]
fn slurm_guide_works_across_ended_allocations() {
    let shell = Shell::new(Account::Rootless);
    let blocks = Page::read("docs/guide/hosts.md").into_section("Inside Slurm");
    let names = ["single", "server", "submit", "results", "shared"];
    for (name, block) in names.iter().zip(&blocks) {
        fs::write(shell.path(&format!("home/{name}")), &block.text).unwrap();
    }
    let script = include_str!("allocations/slurm_guide_works_across_ended_allocations.bash");
    let user = shell.enter(Account::Rootless);
    let mut command = Command::new(repository().join("testing/fixture/with-slurm"));
    command.arg("2").arg(user.get_program()).args(user.get_args());
    command.env_clear().envs(user.get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.args(["bash", "-c", &[PRELUDE, SWEEP, script].concat()]);
    let output = command.current_dir(shell.path("home/work")).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
}
