//! Tests that values from every source reach the command exactly.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Mode, Shell};

#[smoke_test(Root)]
fn any_file_name_passes_through_a_pipeline(mode: Mode) {
    Shell::with_busybox(Account::Root).check_in_mode(
        mode,
        r#"
        names=("it's; a" $'two\nlines' $'caf\xe9')
        for name in "${names[@]}"; do echo text > "$name.txt"; done
        printf '%s\0' *.txt | piecework run $MODE -0 --each-line - --each to=out \
            --shell -- 'cat {1} | cat > "{1.}.{to}"'
        for name in "${names[@]}"; do cmp "$name.txt" "$name.out"; done
        "#,
    );
}

#[host_test(Root)]
fn failure_by_sigpipe_shows_remedies_that_work(mode: Mode) {
    Shell::with_busybox(Account::Root).check_in_mode(
        mode,
        r#"
        run="piecework run $MODE --array 1 --shell --"
        exits 1 $run 'yes | head -1'
        grep -F '{ PROGRAM || [ $? = 141 ]; } | head' err
        grep -F 'set +o pipefail;' err
        exits 0 $run '{ yes || [ $? = 141 ]; } | head -1 && set +o pipefail && yes | head -1'
        "#,
    );
}

#[host_test(Root)]
fn rerun_keeps_the_columns_of_a_wide_table() {
    Shell::new(Account::Root).check(
        r#"
        { echo {a..l}; echo {1..12}; echo {21..32}; } | tr ' ' , > table.csv
        touch 1
        exits 1 piecework run --name a --host --batch 2 --each-row table.csv \
            --shell -- 'cat {a} | cat && echo {i}0 {l}'
        [ "$(cat out)" = '90 12' ]
        exits 0 piecework rerun a --failed --dry-run -o commands
        [ "$(cat out)" = 'cat 21 | cat && echo 290 32' ]
        : | exits 0 piecework run --host --each-line - -- false
        grep 'nothing to run' err
        : | exits 2 piecework run --name a --host --each-line - -- false
        "#,
    );
}

#[host_test(Root)]
fn variables_get_the_values_of_each_item(mode: Mode) {
    Shell::with_busybox(Account::Root).check_in_mode(
        mode,
        r#"
        printf '%s\n' 's;f' '1;$(HOME) a' '2;b' > table.csv
        script='echo "$SEED $OUT"; [ -e go ] || [ $SEED = 1 ]'
        run="piecework run $MODE --name a --resume -k --each-row table.csv"
        run+=' -e SEED={s} -e OUT=$/{f}.o'
        exits 1 $run -- sh -c "$script"
        printf '%s\n' '1 $/$(HOME) a.o' '2 $/b.o' | tee expected | diff - out
        touch go
        exits 0 $run -- sh -c "$script"
        diff expected out
        exits 0 piecework rerun a --stale keep --index 1 -e 'OUT={s}{f}'
        grep -x '2 2b' out
        "#,
    );
}

#[host_test(Root)]
fn a_file_of_commands_runs_in_bash() {
    Shell::new(Account::Root).check(
        r#"
        printf '%s\r\n' 'echo {x,y} &> log' '[[ $(cat <(echo a)) = a ]]' > commands
        exits 0 piecework run --host --each-line commands --shell -- {}
        [ "$(cat log)" = 'x y' ]
        "#,
    );
}

#[host_test(Root)]
fn a_script_with_windows_line_ends_names_its_interpreter_in_an_image() {
    Shell::with_busybox(Account::Root).check(
        r#"
        printf '%s\r\n' '#!/bin/sh' true > script
        chmod +x script
        exits 1 piecework run --image busybox --here -- ./script
        grep -F 'its interpreter "/bin/sh\r" does not exist' err
        "#,
    );
}

#[host_test(Root)]
fn a_command_does_not_resume_the_manifest_of_its_name() {
    Shell::with_busybox(Account::Root).check(
        r#"
        echo '{apiVersion: batch/v1, kind: Job, metadata: {name: m}, spec: {template: {spec: {
            restartPolicy: Never, containers: [{name: a, image: busybox, command: [echo],
            imagePullPolicy: Never}]}}}}' | sed '1i ---' > job.yaml
        exits 0 piecework run job.yaml
        exits 0 piecework run --name m --resume --host --array 1-2 -k -- echo {} < /dev/null
        seq 2 | diff - out
        "#,
    );
}
