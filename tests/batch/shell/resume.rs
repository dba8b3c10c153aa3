//! `--resume` and `rerun` continue, extend and correct one piece of work.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell};

#[host_test(Root)]
fn a_changed_command_is_refused_until_a_rerun_adopts_it() {
    let script = include_str!("resume/a_changed_command_is_refused_until_a_rerun_adopts_it.bash");
    Shell::new(Account::Root).check(script);
}

#[smoke_test(Root)]
fn single_commands_and_arrays_resume_and_dropped_output_is_computed_again() {
    let script = r#"
        single() { piecework run --name a --resume --host --shell -- 'echo once | tee -a ran'; }
        single
        single | equals once
        equals once < ran
        echo data | exits 2 single
        piecework rerun a --failed -e UNUSED=1
        piecework results a | equals once
        piecework logs a --all | equals once

        array() { piecework run --name b --resume -k --host "$@" --shell -- 'echo {} >> log; cat big'; }
        head -c 400000 /dev/urandom > big
        array --array 1-3 --history-max-size 1Mi > first
        array --array 0-3 2> err | cmp - <(cat big first)
        grep 'running 1 successful item again' err || grep 'successful items again' err
    "#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn simultaneous_resumes_run_each_item_once() {
    let shell = Shell::new(Account::Root);
    let script = r#"
        resume() {
            piecework $VERB --name $NAME --resume --host --array 1-$1 --shell -- \
                "echo {} | tee -a $NAME.ran"
        }
        for count in 4 8; do
            pids=
            for _ in 1 2 3; do resume $count & pids="$pids $!"; done
            for pid in $pids; do wait $pid || test "$? $VERB" = '2 submit'; done
            piecework wait $NAME
            sort -n $NAME.ran | cmp - <(seq $count)
        done
    "#;
    shell.check(&format!("VERB=run NAME=local{script}"));
    let _server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    // Clients on other hosts share no lock file.
    let remote = "export KUBECONFIG=~/data/kubeconfig PIECEWORK_DATA_DIR=~/other";
    shell.check(&format!("{remote}\nVERB=submit NAME=remote{script}"));
}

#[host_test(Root)]
fn a_full_rerun_supersedes_earlier_results() {
    let script = r#"
        piecework run --name a --host --array 1-3 -- echo old {}
        exits 1 piecework rerun a --shell -- '[ {} != 2 ] && echo new {}'
        exits 1 piecework results a
        xargs < out | equals 'new 1 new 3'
        exits 1 piecework rerun a --index 3
        exits 1 piecework wait a
        piecework rerun a --failed -- 'echo fixed {} | cat' | equals 'fixed 2'
        piecework results a | xargs | equals 'new 1 fixed 2 new 3'
        piecework results a-rerun-0 | xargs | equals 'old 1 old 2 old 3'
        piecework wait a
    "#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn a_rerun_changes_the_items_the_image_and_the_name() {
    let script = r#"
        printf '%s\n' 'a b' $'\xff' > list
        exits 1 piecework run --name a --host -e WORD=kept --each-line list -- false
        piecework rerun a --failed --image busybox --shell -- 'echo $WORD {} | tee -a ran'
        echo c >> list
        piecework rerun a --failed --host --each-line list | equals 'kept c'
        piecework results a | cmp - <(sed 's/^/kept /' list)
        wc -l < ran | equals 3
        piecework rerun a --index 0 --name b -e WORD=new | equals 'new a b'
        piecework results b | equals 'new a b'
        piecework results a | cmp - <(sed 's/^/kept /' list)
    "#;
    Shell::with_busybox(Account::Rootless).check(script);
}

#[host_test(Root)]
fn a_name_means_the_work_of_the_current_directory() {
    let script = r#"
        for project in one two; do
            mkdir $project
            (cd $project; exits 1 piecework run --name a --resume --host -- cp source copy)
            touch $project/source
        done
        (cd one; piecework rerun a --failed; piecework wait a)
        test -e one/copy
        test ! -e two/copy
        exits 0 piecework rerun a --failed -- cp source other
        grep "job/a was started in $PWD/two" err
        test -e two/other
    "#;
    Shell::new(Account::Root).check(script);
}
