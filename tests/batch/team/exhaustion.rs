//! One member exhausts each kind of storage in turn, while another keeps working.

use std::process::Command;

use piecework_harness::host_test;

use super::{HostDirectory, Login, Team, run_checked};

const SCRIPT: &str = concat!(include_str!("../../prelude.bash"), include_str!("exhaustion.bash"));

/// The functions of exhaustion.bash with which Bob takes too much, and then deletes it.
const ROWS: &[(&str, &str)] = &[
    ("fill_claim", "delete_claim"),
    ("allocate_disk_at_once", "delete_claim_and_continue"),
    ("use_all_inodes", "delete_claim"),
    ("fill_container", "delete_jobs"),
    ("fill_working_directory", "delete_jobs"),
    ("unpack_large_image", "delete_image"),
    ("upload_too_much", "delete_jobs"),
    ("print_too_much", "delete_jobs"),
    ("project_large_config_map", "delete_jobs"),
];

const SMALL_QUOTA: &str = "piecework.dev/storage=30Mi";

/// Puts the data directory on a small filesystem, in which the agent also stores the binary.
const MOUNT_SMALL_DISK: &str = "size=$(($(stat -c %s bin/piecework) / 1048576 + 256))
    mke2fs -q -t ext4 -b 4096 -N 16384 data.ext4 ${size}M
    mkdir data
    mount -o loop data.ext4 data
    chmod 700 data";

#[host_test(Root, Program("mke2fs"), KernelFile("/dev/loop-control"))]
fn a_member_who_exhausts_storage_stops_nobody_else() {
    let directory = HostDirectory::create();
    run_checked(Command::new("sh").args(["-ec", MOUNT_SMALL_DISK]).current_dir(&directory.0));
    let team = Team::start_in(directory, &[]);
    let call = |login: &Login, call: &str| login.ok(&format!("{SCRIPT}\nset -x\n{call}"));
    call(&team.alice, "store_results");
    call(&team.bob, "piecework kubeconfig; print_more_than_the_logs_can_keep; delete_jobs");
    for (row, (exhaust, delete)) in ROWS.iter().enumerate() {
        call(&team.alice, &format!("start_job {row}"));
        call(&team.bob, exhaust);
        call(&team.alice, &format!("check_work {row}"));
        call(&team.bob, &format!("{delete}; check_recovery"));
    }
}

#[host_test(Root)]
fn cache_directories_are_private_and_count_towards_the_budget() {
    let team = Team::start(&[]);
    team.admin().ok(&["create", "quota", "small", "-n", "piecework-policy", "--hard", SMALL_QUOTA]);
    team.alice.ok(&format!("{SCRIPT}\nset -x\nreuse_caches"));
    team.bob.ok(&format!("{SCRIPT}\nset -x\npiecework kubeconfig; reuse_caches; fill_caches"));
}

#[host_test(Root)]
fn a_file_to_collect_counts_once() {
    let team = Team::start(&[]);
    team.admin().ok(&["create", "quota", "small", "-n", "piecework-policy", "--hard", SMALL_QUOTA]);
    team.bob.ok(&format!("{SCRIPT}\nset -x\ncollect_most_of_budget"));
}
