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
