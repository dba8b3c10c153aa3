//! Names, defaults and exit codes are the same in every command.

use piecework_harness::host_test;

use super::{Account, Shell};

const CLEANUP: &str = "trap 'piecework cancel --all; piecework server --stop' EXIT\n";

#[host_test(Root)]
fn names_and_exit_codes_mean_the_same_in_every_command() {
    let script = include_str!("conventions/names_and_exit_codes.bash");
    Shell::new(Account::Root).check(&[CLEANUP, script].concat());
}

#[host_test(Root)]
fn readers_default_to_the_last_job_of_the_user() {
    let script = include_str!("conventions/last_job.bash");
    Shell::new(Account::Root).check(&[CLEANUP, script].concat());
}

#[host_test(Root)]
fn dependencies_reruns_and_deletions_reach_the_job_that_a_name_means() {
    let script = include_str!("conventions/dependency_names.bash");
    Shell::new(Account::Root).check(&[CLEANUP, script].concat());
}

#[host_test(Root)]
fn a_rerun_keeps_what_was_edited_in_the_manifest_of_a_command() {
    let script = "
        piecework submit --dry-run --name edited --host -e WORD=old -- printenv WORD > job.yaml
        sed -i 's/value: old/value: new/' job.yaml
        piecework wait $(piecework submit job.yaml)
        piecework rerun edited | equals new";
    Shell::new(Account::Root).check(&[CLEANUP, script].concat());
}

#[host_test(Root)]
fn a_command_reuses_a_name_unless_that_would_lose_results() {
    let shell = Shell::new(Account::Root);
    let server = shell.start_server(Account::Root, &["--allow-host-processes", "--no-history"]);
    shell.check(
        "piecework submit --name kept --host -- echo first
         piecework wait kept
         exits 2 piecework submit --name kept --host -- echo second
         grep 'already exists' err
         piecework results kept | equals first",
    );
    drop(server);
    let script = include_str!("conventions/reused_name.bash");
    Shell::new(Account::Root).check(&[CLEANUP, script].concat());
}

#[host_test(Root, Program("newuidmap"), Program("slirp4netns"))]
fn the_user_can_delete_the_claims_that_a_run_keeps() {
    Shell::with_busybox(Account::Rootless).check(include_str!("conventions/kept_claims.bash"));
}
