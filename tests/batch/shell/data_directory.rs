//! A data directory has only piecework's files, and what it should keep lasts.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell};

/// Writes `claim.yaml`, `writer.yaml` and `reader.yaml`.
const MANIFESTS: &str = include_str!("data_directory/manifests.bash");

#[smoke_test(Root)]
fn every_command_refuses_a_directory_with_other_files() {
    Shell::new(Account::Root).check(include_str!("data_directory/other_files.bash"));
}

#[host_test(Root)]
fn a_restored_claim_has_its_files_in_another_directory(account: Account) {
    let script = include_str!("data_directory/restored_claim.bash");
    Shell::with_busybox(account).check(&[MANIFESTS, script].concat());
}

/// Runs a script whose data directory is on FUSE, which counts as a network filesystem.
fn check_on_network_home(script: &str) {
    let shell = Shell::new(Account::Root);
    shell.copy_layout(piecework_fixture::busybox_layout(), "layout");
    let setup = include_str!("data_directory/network_home.bash");
    let script = [super::PRELUDE, setup, MANIFESTS, script].concat();
    std::fs::write(shell.path("script"), script).unwrap();
    shell.check("unshare --mount bash ../../script");
}

#[host_test(Root, Program("bindfs"))]
fn work_on_a_network_home_outlasts_the_cleaning_of_var_tmp() {
    check_on_network_home(
        r#"
        piecework submit --name nightly --schedule @yearly --host -- echo scheduled
        piecework wait "$(piecework submit --name early --host -- echo result)"
        piecework run claim.yaml writer.yaml
        piecework server --shutdown
        rm -rf /var/tmp/piecework-*

        piecework results early | equals result
        piecework server --start
        run=$(piecework trigger nightly)
        piecework wait "$run"
        piecework results "$run" | equals scheduled
        equals row < "$(piecework claims | grep -o '/.*')/private/table"
        "#,
    );
}

#[host_test(Root, Program("bindfs"))]
fn the_server_that_an_earlier_release_kept_in_var_tmp_moves_home() {
    check_on_network_home(
        r#"
        piecework claims
        old=$(echo /var/tmp/piecework-*)
        piecework submit --data-dir "$old" --name nightly --schedule @yearly --host -- true
        piecework submit --data-dir "$old" --name busy --shell --host -- \
          'echo once >> starts; until [ -e go ]; do sleep 0.1; done; echo result'
        eventually test -e starts
        mkdir -p "$old/claims/run-old/data"

        exits 0 piecework get cronjob nightly
        grep 'Moved your personal server' err
        touch go
        piecework wait busy
        equals once < starts
        piecework claims | grep "$old/claims/run-old/data"
        piecework server --shutdown
        rm -rf "$old"
        piecework results busy | equals result
        "#,
    );
}
