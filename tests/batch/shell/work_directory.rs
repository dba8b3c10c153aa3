//! Each item's working directory, and how its node stores the collected files.

use std::fs;

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell};

#[smoke_test(Root)]
fn every_item_starts_with_the_unchanged_upload(account: Account) {
    Shell::with_busybox(account)
        .check(include_str!("work_directory/every_item_starts_with_the_unchanged_upload.bash"));
}

#[host_test(Root, Program("/usr/bin/python3"))]
fn later_pods_reuse_what_no_item_has_touched(account: Account) {
    Shell::with_busybox(account)
        .check(include_str!("work_directory/later_pods_reuse_what_no_item_has_touched.bash"));
}

#[host_test(Root)]
fn items_share_a_cache_and_use_linked_data_in_place(account: Account) {
    Shell::with_busybox(account).check(include_str!(
        "work_directory/items_share_a_cache_and_use_linked_data_in_place.bash"
    ));
}

#[host_test(Root)]
fn a_rerun_never_drops_overridden_fields() {
    Shell::with_busybox(Account::Root).check(
        r#"
        resume='piecework run --name a --resume --image busybox --set job:spec.template.spec'
        $resume.hostname=kept -- hostname
        $resume.hostname=kept -- hostname | equals kept
        exits 2 $resume.hostname=other -- hostname
        grep -e '--set has changed' err
        piecework rerun a --retries 1 | equals kept
        exits 2 piecework rerun a -- uname -n
        grep -e --set err
        "#,
    );
}

#[host_test(Root)]
fn item_fails_unless_all_its_files_are_stored() {
    Shell::with_busybox(Account::Root).check(
        r#"
        fails_as() {
            exits 1 timeout 60 piecework run --name a --image busybox --array 0-0 $batch \
                --collect 'r/*' --collect log --timeout 2s -- sh -c "mkdir r; echo text > log; $2"
            piecework history a -o json > attempts
            grep $1 attempts
            grep '"files"' attempts
        }
        for batch in '--batch 2' '--batch off'; do
            fails_as FilesMissing true
            grep -F "'r/*'" err
            fails_as FilesNotStored 'mkfifo r/pipe; ln -s /etc/shadow r/link'
        done
        fails_as FilesNotStored 'mkdir .work; touch .work/a; ln -s ../.work r/link'
        fails_as DeadlineExceeded 'trap "exit 0" TERM; sleep 99 & wait'
        "#,
    );
}

#[host_test(Root)]
fn a_stopped_item_keeps_its_files_after_a_cancelled_one() {
    let shell = Shell::new(Account::Root);
    let _server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(
        r#"
        mkdir source; mkfifo finish
        piecework submit --name a --host --array 0-2 -j1 --batch 3 --upload source --collect log \
            -- sh -c "touch log $PWD/began.\$0; cat $PWD/finish" {}
        eventually test -e began.0
        piecework cancel a --index 1
        eventually 'grep -F [1] ../data/node/volumes/*/batch.d/control'
        echo > finish
        eventually test -e began.2
        piecework suspend a
        eventually 'piecework history a -o json | jq -e ".. | select(.index? == 2) | .files"'
        "#,
    );
}

#[host_test(Root)]
fn transfer_resumes_after_the_server_is_killed() {
    let shell = Shell::new(Account::Root);
    let start = || shell.start_server(Account::Root, &["--allow-host-processes"]);
    let mut server = start();
    fs::write(shell.path("home/work/pid"), server.pid().to_string()).unwrap();
    shell.check(include_str!("work_directory/transfer_resumes_after_the_server_is_killed.bash"));
    server.kill();
    let mut server = start();
    shell.check(
        r#"
        for job in j1 j2; do
            timeout 60 piecework wait job/$job
            piecework results $job --dir $job
            cmp original "$(find $job -name copy)"
        done
        [ $(wc -l < ran) = 2 ]
        for directory in $(cat ran); do eventually test ! -e $directory; done
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn variables_of_root_do_not_reach_a_rootless_node() {
    let shell = Shell::new(Account::Rootless);
    let mut server = shell.start_server(Account::Rootless, &[]);
    shell.check_as(
        Account::Root,
        r#"
        mkdir source; touch source/input
        MARK=secret exits 0 piecework run --attach --kubeconfig ../data/kubeconfig \
            --host --upload source -- sh -c 'echo "$(id -u) mark=$MARK"'
        grep -x '65534 mark=' out
        grep 'without the variables' err
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn working_directory_counts_as_ephemeral_storage() {
    let shell = Shell::new(Account::Root);
    let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(
        r#"
        echo '{"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "disk"}, "spec":
            {"limits": [{"type": "Container", "default": {"ephemeral-storage": "1Mi"}}]}}' |
            piecework apply -f -
        mkdir source; touch source/input
        run='timeout 50 piecework run --attach --host --upload source'
        exits 1 $run -- sh -c 'head -c 2000000 /dev/urandom > large; sleep 99'
        grep 'ephemeral local storage' err
        head -c 2000000 /dev/urandom > source/input
        exits 1 $run -- true
        grep 'upload alone has 2000000 bytes' err
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn files_of_a_killed_container_are_stored() {
    Shell::with_busybox(Account::Root).check(
        r#"
        mkdir -p source/r; echo old > source/r/old
        for mode in {--host,'--image busybox'}\ --batch\ {off,2}; do
            exits 1 timeout 60 piecework run --name a $mode --upload source --collect r \
                --array 0-0 --memory 64Mi -- sh -c \
                'echo text > r/new; dd if=/dev/zero of=/dev/null bs=200M count=1'
            piecework history a | grep OOMKilled
            piecework results a --dir saved || true
            [ "$(find saved -path '*/r/*' -exec cat {} +)" = text ]
            rm -rf saved source/r/new
        done
        "#,
    );
}

#[host_test(Root)]
fn output_at_an_absolute_path_is_collected_or_fails_its_item() {
    Shell::new(Account::Root).check(
        r#"
        mkdir -p p/logs p/data; echo text > p/data/a; ln -s data p/link; echo logs > p/.gitignore
        run='piecework run --host --upload p'
        exits 1 $run -- cp data/a $PWD/p/.model
        grep 'add --collect' err
        OUT=$PWD/p/data exits 1 $run -- sh -c 'echo > $OUT/new'
        grep 'data/new.*add --collect' err
        $run --collect .model --shell -- "echo > logs/scratch && cp $PWD/p/link/a $PWD/p/.model"
        cmp p/data/a p/.model
        "#,
    );
}

#[host_test(Root, Program("git"), Program("/usr/bin/python3"))]
fn functions_and_their_scripts_find_the_repository_and_the_environment() {
    Shell::new(Account::Root).check(
        r#"
        git init -qb topic
        python3 -m venv --without-pip .venv
        echo '. .venv/bin/activate; python3 -c "import sys; print(sys.prefix)"' > prefix.sh
        show() { git branch --show-current; bash prefix.sh; }
        export -f show
        piecework run --host --upload . --shell -- show | equals "topic"$'\n'"$PWD/.venv"
        "#,
    );
}
