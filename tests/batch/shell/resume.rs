//! `--resume` and `rerun` continue, extend and correct one piece of work.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Mode, Shell};

#[host_test(Root)]
fn a_changed_command_makes_results_stale() {
    Shell::new(Account::Root)
        .check(include_str!("resume/a_changed_command_makes_results_stale.bash"));
}

#[smoke_test(Root)]
fn changed_files_need_a_decision(mode: Mode) {
    let script = include_str!("resume/changes_need_a_decision.bash");
    Shell::with_busybox(Account::Rootless).check_in_mode(mode, script);
}

#[smoke_test(Root)]
fn what_the_work_wrote_is_no_change() {
    Shell::new(Account::Root).check(include_str!("resume/what_the_work_wrote_is_no_change.bash"));
}

#[host_test(Root)]
fn an_edit_during_the_run_is_a_change_but_an_interrupt_is_not() {
    let script =
        include_str!("resume/an_edit_during_the_run_is_a_change_but_an_interrupt_is_not.bash");
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn the_shell_the_directory_and_other_jobs_are_dependencies() {
    let script =
        include_str!("resume/the_shell_the_directory_and_other_jobs_are_dependencies.bash");
    Shell::new(Account::Rootless).check(script);
}

#[smoke_test(Root)]
fn collected_files_reach_no_later_item() {
    Shell::new(Account::Root)
        .check(include_str!("resume/collected_files_reach_no_later_item.bash"));
}

#[host_test(Root)]
fn shared_files_are_logs_only_if_items_append_or_were_stopped() {
    let script =
        include_str!("resume/shared_files_are_logs_only_if_items_append_or_were_stopped.bash");
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn uploaded_files_can_affect_items_that_do_not_name_them() {
    let script = include_str!("resume/uploaded_files_can_affect_items_that_do_not_name_them.bash");
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn a_running_job_satisfies_only_an_unchanged_submission() {
    let script = r#"
        trap 'touch go; piecework server --stop' EXIT
        submit() { piecework submit --name a --resume --host "$@" --shell -- 'sh s.sh >> log'; }
        echo 'until [ -e go ]; do echo waiting; sleep 0.1; done' > s.sh
        submit
        eventually '[ -s log ]'
        exits 0 submit
        grep 'already running' out err
        exits 2 submit --stale rerun
        echo true >> s.sh
        exits 2 submit
        grep 'has not finished' err"#;
    Shell::new(Account::Rootless).check(script);
}

#[host_test(Root)]
fn a_partial_rerun_needs_a_decision_about_a_changed_script_even_without_a_name() {
    let script = r#"
        for policy in keep rerun; do
            echo 'echo old; [ $1 != 2 ]' > s.sh
            exits 1 piecework run --host --array 1-3 -- sh s.sh {}
            job=$(grep -o -m1 'job/sh-[a-z0-9]*' err)
            exits 1 piecework rerun $job --failed
            echo 'echo new' > s.sh
            (mkdir -p elsewhere; cd elsewhere; exits 2 piecework rerun $job --failed
            grep '2 of 2 results may be stale' err
            grep ' s.sh has changed (2 items)' err)
            piecework rerun $job --failed --stale $policy
            piecework rerun $job --index 2
            piecework wait $job
            piecework results $job > $policy
        done
        cat keep rerun | xargs | equals 'old new old new new new'"#;
    Shell::new(Account::Root).check(script);
}

#[smoke_test(Root)]
fn every_command_gives_the_same_verdict() {
    let script = include_str!("resume/every_command_gives_the_same_verdict.bash");
    Shell::new(Account::Rootless).check(script);
}

#[host_test(Root)]
fn sweeps_that_write_their_own_files_are_current() {
    let script = include_str!("resume/sweeps_that_write_their_own_files_are_current.bash");
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn an_item_depends_on_its_counterpart_and_a_report_on_all() {
    let script = include_str!("resume/an_item_depends_on_its_counterpart_and_a_report_on_all.bash");
    Shell::new(Account::Rootless).check(script);
}

#[host_test(Root)]
fn files_that_a_script_mentions_count_too() {
    let script = r#"
        resume() { piecework run --name a --resume -k --host --array 1-2 "$@" -- sh bin/s.sh {}; }
        mkdir bin
        echo '. "$(dirname "$0")/lib.sh"; echo $1 >> ran; scale $1' > bin/s.sh
        echo 'scale() { echo $(($1 * $(cat rate))); }' > bin/lib.sh
        echo 2 > rate
        resume | xargs | equals '2 4'
        rm ran
        resume
        echo 3 > rate
        exits 2 resume
        grep ' rate has changed (2 items)' err
        resume --stale rerun | xargs | equals '3 6'
        echo true >> bin/lib.sh
        exits 2 resume
        grep ' bin/lib.sh has changed (2 items)' err"#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn another_large_file_of_the_same_size_and_time_is_a_change() {
    let script = r#"
        for name in a b; do head -c 2M /dev/urandom > $name; done
        touch -r a b
        ln -s a in
        resume() { piecework run --name a --resume --host -- cksum in; }
        resume
        resume
        ln -sf b in
        exits 2 resume
        grep ' in has changed' err"#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn a_rerun_notices_an_edited_manifest_or_secret() {
    let script = include_str!("resume/a_rerun_notices_an_edited_manifest_or_secret.bash");
    Shell::with_busybox(Account::Root).check(script);
}

#[host_test(Root)]
fn a_partial_rerun_names_an_input_that_has_changed() {
    let script = r#"
        echo old | tee a > b
        exits 1 piecework run --name a --host --each f=a,b,c -- cat {}
        echo new | tee a > c
        exits 2 piecework rerun a --failed
        grep '1 of 2 results may be stale' err
        grep ' a has changed (1 item)' err
        exits 0 piecework rerun a --index 0,2
        ! grep stale err"#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn a_partial_rerun_makes_the_other_comparisons_of_a_resume() {
    let script = r#"
        echo 1 | tee a > b
        export MODE=fast
        exits 1 piecework run --name a --host --each f=a,b,c --shell -- 'cat {} && echo $MODE'
        MODE=slow exits 2 piecework rerun a --failed
        grep -F '$MODE has changed (2 items)' err
        exits 2 piecework rerun a --failed --env SEED=2
        grep -e '--env SEED has changed (2 items)' err
        exits 2 piecework rerun a --index 9
        grep stale err && false
        rm a
        exits 2 piecework rerun a --failed --each f=a,b,c,d
        grep ' a was deleted (1 item)' err"#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn a_partial_rerun_without_changes_needs_no_decision() {
    let script = r#"
        rerun() { exits 1 piecework rerun a --failed "$@"; ! grep stale err; }
        mkdir -p data project/.venv/bin
        touch project/.venv/pyvenv.cfg data/{a,b}
        ln -s /bin/sh project/.venv/bin/python
        ln -s ../data project/data
        resume() {
            piecework run --name a --resume --host --upload project --each-line project/list -- \
                .venv/bin/python -c ': $PWD; cat data/$0' {}
        }
        printf '%s\n' a c > project/list
        exits 1 resume
        echo b >> project/list
        exits 1 resume
        rerun --upload project
        (cd data; rerun -j 1 --timeout 1h)
        # New items need a new Job, which still has the link in its snapshot.
        printf '%s\n' a c b d > project/list
        touch data/d
        rerun --each-line project/list
        piecework results a -o json > results || true
        grep -c Succeeded results | equals 3
        touch data/c
        exits 0 piecework rerun a --failed --upload project
        ! grep stale err"#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn a_partial_rerun_compares_its_new_upload() {
    let script = r#"
        run() {
            piecework run $name "$@" --host --upload . --collect 'made/*' --array 1-3 -- sh s.sh {}
        }
        for name in --name=a ''; do
            mkdir "project$name" "project$name/made"
            cd "project$name"
            echo 'echo old > made/$1; [ $1 != 2 ]' > s.sh
            printf '%s\n' out err > .pieceworkignore
            exits 1 run
            job=$(grep -o 'job/[a-z0-9-]*' err | head -1)
            # The downloaded results are no change, however often the rerun is repeated.
            for _ in 1 2; do
                exits 1 piecework rerun $job --failed --upload .
                grep stale err && false
            done
            echo 'echo new > made/$1; [ $1 != 2 ] || [ "$SEED" ]' > s.sh
            exits 2 piecework rerun $job --failed --upload .
            grep 's.sh has changed (2 items)' err
            exits 0 piecework rerun $job --failed --upload . --env SEED=2 --stale rerun
            cat made/* | xargs | equals 'new new new'
            exits 0 piecework rerun $job --failed
            grep stale err && false
            cd ..
        done"#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn a_partial_rerun_compares_its_new_image() {
    let shell = Shell::with_busybox(Account::Root);
    piecework_images::write_empty_layout(&shell.path("empty")).unwrap();
    let script = r#"
        piecework image import ../../layout --name app
        exits 1 piecework run --name a --image app --array 0-2 -- test {} != 2
        exits 1 piecework rerun a --failed --image app
        grep stale err && false
        piecework image import ../../empty --name app
        exits 1 piecework rerun a --failed
        grep stale err && false
        exits 2 piecework rerun a --failed --image app
        grep 'the image app has changed (2 items)' err"#;
    shell.check(script);
}

#[host_test(Root)]
fn a_partial_rerun_of_a_manifest_compares_its_variables_and_upload() {
    let script = r#"
        mkdir project
        echo 'test $JOB_COMPLETION_INDEX != 2' > project/s.sh
        trap 'piecework server --stop' EXIT
        piecework run --attach --name source --image busybox --upload project -- true
        snapshot=$(piecework get job source -o yaml | sed -n 's|^ *piecework.dev/upload: ||p')
        cat > job.yaml <<EOF
            apiVersion: batch/v1
            kind: Job
            metadata: {name: a, annotations: {piecework.dev/upload: $snapshot}}
            spec:
              completionMode: Indexed
              completions: 3
              backoffLimitPerIndex: 0
              template:
                spec:
                  restartPolicy: Never
                  containers: [{name: main, image: busybox, command: [sh, s.sh]}]
EOF
        exits 1 piecework run --attach job.yaml
        exits 1 piecework rerun a --failed
        grep stale err && false
        echo 'test $JOB_COMPLETION_INDEX != 2 -o "$SEED"' > project/s.sh
        exits 2 piecework rerun a --failed --upload project
        grep 's.sh has changed (2 items)' err
        exits 1 piecework rerun a --failed --upload project --stale keep
        exits 1 piecework rerun a --failed
        exits 2 piecework rerun a --failed --env SEED=2
        grep -e '--env SEED has changed (2 items)' err
        exits 0 piecework rerun a --failed --env SEED=2 --stale keep
        exits 0 piecework rerun a
        exits 0 piecework rerun a --index 0
        ! grep stale err"#;
    Shell::with_busybox(Account::Root).check(script);
}

#[host_test(Root)]
fn a_partial_rerun_counts_the_completions_of_all_runs_of_a_manifest() {
    let script = r#"
        cat > job.yaml <<EOF
            apiVersion: batch/v1
            kind: Job
            metadata: {name: a}
            spec:
              completions: 4
              backoffLimit: 0
              template:
                spec:
                  restartPolicy: Never
                  volumes: [{name: here, hostPath: {path: "$PWD"}}]
                  containers:
                  - {name: first, image: busybox, command: ['true'], env: [{name: SEED, value: b}]}
                  - name: second
                    image: busybox
                    command: [sh, -c, 'mkdir /here/1 || mkdir /here/2 || test "\$SEED"']
                    volumeMounts: [{name: here, mountPath: /here}]
EOF
        exits 1 piecework run job.yaml
        exits 1 piecework rerun a --failed
        grep stale err && false
        exits 2 piecework rerun a --failed --env SEED=b
        grep '2 of 2 results may be stale' err
        grep -e '--env SEED has changed (2 items)' err"#;
    Shell::with_busybox(Account::Root).check(script);
}

#[host_test(Root)]
fn a_partial_rerun_compares_the_config_maps_that_it_reads_again() {
    let script = r#"
        piecework run --name a --image busybox --array 0-2 --dry-run -- test {} != 2 > job.yaml
        echo '{apiVersion: v1, kind: ConfigMap, metadata: {name: rates}, data: {a: old}}' > rates.yaml
        exits 1 piecework run job.yaml rates.yaml
        echo '# A comment is no change.' >> rates.yaml
        exits 1 piecework rerun a --failed
        grep stale err && false
        sed -i s/old/new/ rates.yaml
        for _ in 1 2; do
            exits 2 piecework rerun a --failed
            grep 'configmap/rates has changed (2 items)' err
        done
        exits 1 piecework rerun a
        exits 1 piecework rerun a --failed
        ! grep stale err"#;
    Shell::with_busybox(Account::Root).check(script);
}

#[host_test(Root)]
fn new_limits_do_not_make_the_results_of_a_manifest_stale() {
    let script = r#"
        piecework run --name a --image busybox --array 0-2 --dry-run -- test {} != 2 > job.yaml
        exits 1 piecework run job.yaml
        exits 1 piecework rerun a --failed --cpus 1 --memory 64Mi
        ! grep stale err"#;
    Shell::with_busybox(Account::Root).check(script);
}

#[host_test(Root)]
fn a_partial_rerun_uploads_the_ignored_inputs_of_all_items() {
    let script = r#"
        mkdir project
        echo '*.txt' > project/.gitignore
        echo 'echo found' > project/a.txt
        echo false > project/b.txt
        exits 1 piecework run --name a --host --upload project --each f=a.txt,b.txt -- sh {}
        exits 1 piecework rerun a --failed --upload project
        grep stale err && false
        exits 1 piecework rerun a --index 0
        equals found < out"#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn a_resume_remembers_the_decision_of_a_partial_rerun() {
    let script = r#"
        mkdir project
        echo true | tee project/a > project/b
        echo false > project/c
        resume() { piecework run --name a --resume --host --upload project "$@" -- sh {}; }
        exits 1 resume --each f=a,b,c
        echo true > project/c
        exits 2 piecework rerun a --failed --upload project
        grep 'only unfinished items name it' err
        exits 0 piecework rerun a --failed --upload project --stale keep
        exits 0 resume --each f=a,b,c"#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn the_file_that_receives_the_output_is_no_input() {
    let script = r#"
        resume() { piecework run --name a --resume --host -k --array "$1" -- echo report {}; }
        resume 1-2 > report
        resume 1-3 > report
        xargs < report | equals 'report 1 report 2 report 3'"#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn files_beyond_the_size_of_a_record_are_not_called_new() {
    let script = r#"
        mkdir d
        for number in $(seq 2000); do echo $number > d/$number; done
        resume() { piecework run --name a --resume --host "$@" -- true d/*; }
        resume
        exits 2 resume
        grep 'names too many files' err
        grep 'is new' err && false
        resume --stale keep
        resume
        echo edited > d/7
        exits 2 resume"#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn only_another_version_of_the_image_is_a_change() {
    let shell = Shell::with_busybox(Account::Root);
    piecework_images::write_empty_layout(&shell.path("empty")).unwrap();
    let script = r#"
        resume() {
            piecework run --name $1 --resume --image app --collect 'made/*' "${@:2}" --shell -- \
                'mkdir made && touch made/{}'
        }
        trap 'piecework server --stop' EXIT
        for place in local server; do
            options=$([ $place = local ] || echo --attach)
            mkdir $place
            cd $place
            piecework image import ../../../layout --name app
            resume $place $options --array 1-1
            resume $place $options --array 1-2
            piecework image import ../../../empty --name app
            exits 2 resume $place $options --array 1-2
            grep 'the image app has changed (2 items)' err
            resume $place $options --array 1-2 --stale keep
            resume $place $options --array 1-2
            cd ..
        done"#;
    shell.check(script);
}

#[smoke_test(Root)]
fn a_new_item_never_gets_the_index_of_another(mode: Mode) {
    let script = r#"
        echo 'mkdir -p made; echo $1 > made/$JOB_COMPLETION_INDEX; [ $PIECEWORK_INDEX = $JOB_COMPLETION_INDEX ]' > s.sh
        for list in b,c a,b,c a,b,c,d e f,a; do
            piecework run --name n --resume $MODE --each x=$list -- sh s.sh {x}
        done
        piecework rerun n --failed --each x=g
        cat made/* | sort | xargs | equals 'a b c d e f g'"#;
    Shell::with_busybox(Account::Root).check_in_mode(mode, script);
}

#[smoke_test(Root)]
fn single_commands_and_arrays_resume_and_dropped_output_is_computed_again() {
    let script = r#"
        single() { piecework run --name a --resume --host --shell -- 'echo once | tee -a ran'; }
        single
        single | equals once
        equals once < ran
        echo data | exits 2 single
        piecework rerun a --failed --stale keep -e UNUSED=1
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
        piecework rerun a --failed --stale keep --host --each-line list | equals 'kept c'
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

#[host_test(Root)]
fn a_build_that_changes_only_attestations_keeps_results() {
    Shell::with_busybox(Account::Rootless)
        .check(include_str!("resume/a_build_that_changes_only_attestations_keeps_results.bash"));
}
