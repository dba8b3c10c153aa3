//! Whatever points into an uploaded directory leads to the snapshot.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell};

#[host_test(Root)]
fn arguments_values_and_variables_lead_to_the_snapshot() {
    Shell::with_busybox(Account::Rootless)
        .check(include_str!("project/arguments_values_and_variables_lead_to_the_snapshot.bash"));
}

#[host_test(Root, Program("/usr/bin/python3"))]
fn python_imports_the_snapshot_with_the_environment_in_the_project(account: Account) {
    Shell::new(account).check(include_str!(
        "project/python_imports_the_snapshot_with_the_environment_in_the_project.bash"
    ));
}

#[host_test(Root, Program("git"))]
fn output_directories_and_the_repository_exist_as_in_the_project() {
    Shell::new(Account::Root).check(
        r#"
        git init -q; git -c user.name=a -c user.email=a@b commit --allow-empty -m first
        echo results > .gitignore
        run() { piecework run --host --upload . --collect 'results/*' --shell -- "$1"; }
        run 'mkdir results && git rev-parse HEAD > results/commit'
        git rev-parse HEAD | cmp - results/commit
        run 'touch results/second; set -- .gi?/*; [ $# = 1 ]'
        [ -e results/second ]
        "#,
    );
}

#[smoke_test(Root)]
fn what_an_item_writes_is_kept() {
    let shell = Shell::with_busybox(Account::Root);
    let script = include_str!("project/what_an_item_writes_is_kept.bash");
    for (name, mode) in [("host", "--host"), ("image", "--image busybox")] {
        shell
            .check(&format!("mkdir -p {name}/project; cd {name}/project; MODE='{mode}'\n{script}"));
    }
}

#[host_test(Root)]
fn a_glob_names_its_ignored_matches() {
    Shell::new(Account::Root).check(
        r#"
        mkdir data; echo a > data/a.txt; echo b > data/b.log; echo c > c.log
        echo '*.log' > .gitignore
        piecework run --host --upload . --shell -- 'cat data/*; ls | wc -l' | xargs | equals 'a b 1'
        "#,
    );
}

#[smoke_test(Root)]
fn credentials_are_uploaded_only_by_a_rule() {
    Shell::new(Account::Root)
        .check(include_str!("project/credentials_are_uploaded_only_by_a_rule.bash"));
}
