//! One member's memory or processes run away, while another keeps working.

use std::{fs, process::Command};

use piecework_harness::host_test;

use super::{Login, Team, run_checked};

const SCRIPT: &str = concat!(include_str!("../../prelude.bash"), include_str!("runaway.bash"));

#[host_test(Root)]
fn runaway_memory_and_processes_stop_nobody_else() {
    let capacity = rustix::system::sysinfo().totalram;
    let reserved = format!("--system-reserved-memory={}", capacity - (1 << 30));
    // The threads of other tests would count against the lowered capacity.
    let arguments = [reserved.as_str(), "--eviction-hard=memory.available<100Mi"];
    let team = Team::start(&arguments);
    let file = team.path().join("threads-max");
    fs::write(&file, "1000\n").unwrap();
    run_checked(Command::new("mount").arg("--bind").arg(file).arg("/proc/sys/kernel/threads-max"));
    let call = |login: &Login, call: &str| login.ok(&format!("{SCRIPT}\nset -x\n{call}"));
    call(&team.alice, "start_work");
    for row in call(&team.bob, "list_rows").lines() {
        call(&team.bob, row);
        call(&team.alice, "run_new_job");
    }
    call(&team.bob, "take_spare_memory");
    call(&team.alice, "claim_spare_memory");
    call(&team.bob, "check_eviction");
    call(&team.alice, "finish_work");
}
