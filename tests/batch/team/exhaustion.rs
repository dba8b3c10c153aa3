//! One member exhausts a kind of storage, while another keeps working.

use std::process::Command;

use piecework_harness::{Variant, host_test};

use super::{HostDirectory, Login, Team, run_checked};

const SCRIPT: &str = concat!(include_str!("../../prelude.bash"), include_str!("exhaustion.bash"));

/// The functions of exhaustion.bash with which Bob takes too much, and then deletes it.
#[derive(Clone, Copy)]
struct Exhaustion(&'static str, &'static str);

impl Variant for Exhaustion {
    const ALL: &[(&str, Self)] = &[
        ("claim", Self("fill_claim", "delete_claim")),
        ("allocation", Self("allocate_disk_at_once", "delete_claim_and_continue")),
        ("inodes", Self("use_all_inodes", "delete_claim")),
        ("container", Self("fill_container", "delete_jobs")),
        ("working_directory", Self("fill_working_directory", "delete_jobs")),
        ("image", Self("unpack_large_image", "delete_image")),
        ("upload", Self("upload_too_much", "delete_jobs")),
        ("output", Self("print_too_much", "delete_jobs")),
        ("logs", Self("print_more_than_the_logs_can_keep", "delete_jobs")),
        ("config_map", Self("project_large_config_map", "delete_jobs")),
    ];
}

const QUOTA: &str = "piecework.dev/storage=50Mi";
const SMALL_QUOTA: &str = "piecework.dev/storage=30Mi";

/// Puts the data directory on a small filesystem, in which the agent also stores the binary.
const MOUNT_SMALL_DISK: &str = "size=$(($(stat -c %s bin/piecework) / 1048576 + 288))
    mke2fs -q -t ext4 -b 4096 -N 16384 data.ext4 ${size}M
    mkdir data
    mount -o loop data.ext4 data
    chmod 700 data";

fn start_on_small_disk(arguments: &[&str]) -> Team {
    let directory = HostDirectory::create();
    run_checked(Command::new("sh").args(["-ec", MOUNT_SMALL_DISK]).current_dir(&directory.0));
    Team::start_in(directory, arguments)
}

fn call(login: &Login, functions: &str) {
    login.ok(&format!("{SCRIPT}\nset -x\n{functions}"));
}

#[host_test(Root, Program("mke2fs"), KernelFile("/dev/loop-control"))]
fn a_member_who_exhausts_storage_stops_nobody_else(Exhaustion(exhaust, delete): Exhaustion) {
    let team = start_on_small_disk(&[]);
    team.admin().ok(&["create", "quota", "all", "-n", "piecework-policy", "--hard", QUOTA]);
    call(&team.alice, "store_results; start_job");
    call(&team.bob, &format!("piecework kubeconfig; {exhaust}"));
    call(&team.alice, "check_work");
    call(&team.bob, &format!("{delete}; check_recovery"));
}

#[host_test(Root, Program("mke2fs"), KernelFile("/dev/loop-control"))]
fn data_outside_piecework_interrupts_a_member_and_fails_nothing() {
    let team = start_on_small_disk(&["--eviction-pressure-transition-period=1s"]);
    call(&team.alice, "piecework kubeconfig; hold_storage");
    // This leaves less than the eviction threshold, but enough for the server to write.
    let fill = "fallocate -l $(($(stat -f -c '%a * %S' data) - 7000000)) data/filler";
    run_checked(Command::new("sh").args(["-ec", fill]).current_dir(team.path()));
    call(&team.alice, "check_interruption");
    std::fs::remove_file(team.path().join("data/filler")).unwrap();
    call(&team.alice, "touch gate/open; piecework wait holder");
}

/// The options and script of an item that allocates more than the disk has.
#[derive(Clone, Copy)]
struct Preallocation(&'static str);

impl Variant for Preallocation {
    const ALL: &[(&str, Self)] = &[
        ("sleeping", Self("-- sh -c 'fallocate -l 2G file; sleep 900'")),
        ("exiting", Self("-- fallocate -l 2G file")),
        ("batch", Self("--array 1-1 --batch 2 -- sh -c 'fallocate -l 2G file; sleep 900'")),
    ];
}

#[host_test(Root, Program("mke2fs"), KernelFile("/dev/loop-control"))]
fn an_item_that_preallocates_the_disk_fails_once(Preallocation(options): Preallocation) {
    let team = start_on_small_disk(&[]);
    call(&team.bob, &format!("preallocate {options}"));
}

#[host_test(Root)]
fn cache_directories_are_private_and_count_towards_the_budget() {
    let team = Team::start(&[]);
    team.admin().ok(&["create", "quota", "small", "-n", "piecework-policy", "--hard", SMALL_QUOTA]);
    call(&team.alice, "reuse_caches");
    call(&team.bob, "piecework kubeconfig; reuse_caches; fill_caches");
}

/// A budget, and the arguments of `print_beyond_the_budget`: an item's bytes, the items and `-j`.
#[derive(Clone, Copy)]
struct Sweep(&'static str, &'static str);

impl Variant for Sweep {
    const ALL: &[(&str, Self)] = &[
        ("small_items_in_parallel", Self("50Mi", "2000000 60 2")),
        ("small_items", Self("50Mi", "2000000 60 1")),
        ("medium_items", Self("150Mi", "5000000 40 1")),
        ("large_items", Self("150Mi", "31457280 8 1")),
        ("large_items_in_parallel", Self("150Mi", "31457280 8 2")),
        ("items_that_do_not_fit_together", Self("50Mi", "31457280 4 2")),
    ];
}

fn start_with_budget(budget: &str) -> Team {
    let team = Team::start(&[]);
    let quota = format!("piecework.dev/storage={budget}");
    team.admin().ok(&["create", "quota", "all", "-n", "piecework-policy", "--hard", &quota]);
    team
}

#[host_test(Root)]
fn a_sweep_can_print_more_than_the_budget(Sweep(budget, arguments): Sweep) {
    let team = start_with_budget(budget);
    call(&team.bob, &format!("piecework kubeconfig; print_beyond_the_budget {arguments}"));
}

#[host_test(Root)]
fn a_batch_waits_for_a_slow_reader_and_loses_nothing() {
    let team = start_with_budget("30Mi");
    call(&team.bob, "piecework kubeconfig; read_only_once_the_budget_is_full");
}

#[host_test(Root)]
fn only_delivered_output_makes_room_for_later_jobs() {
    let team = start_with_budget("30Mi");
    call(&team.bob, "piecework kubeconfig; reclaim_earlier_output");
}

#[host_test(Root)]
fn one_item_can_print_more_than_the_budget_while_it_is_read() {
    let team = start_with_budget("30Mi");
    call(&team.bob, "piecework kubeconfig; print_one_large_output");
}

#[host_test(Root)]
fn a_file_to_collect_counts_once() {
    let team = Team::start(&[]);
    team.admin().ok(&["create", "quota", "small", "-n", "piecework-policy", "--hard", SMALL_QUOTA]);
    call(&team.bob, "collect_most_of_budget");
}
