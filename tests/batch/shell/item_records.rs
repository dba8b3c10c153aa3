//! A command's result is whole, or its reader says how to get it again.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell, transfer_faults::run_with_small_disk};

#[smoke_test(Root)]
fn a_damaged_output_fails_every_reader_and_can_be_computed_alone() {
    let script = include_str!(
        "item_records/a_damaged_output_fails_every_reader_and_can_be_computed_alone.bash"
    );
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn run_pipes_more_than_the_disk_or_the_history_holds() {
    let script = r#"
        head -c 2000000 /dev/urandom > part
        echo 'for _ in $(seq 50); do cat part; done' > all
        timeout 120 piecework run --name one --host -- sh all | cmp - <(sh all)
        exits 1 piecework results one
        for options in '' '--history-max-size 3Mi'; do
            timeout 120 piecework run $options --host --array 1-50 -j2 -- sh -c 'cat part' \
                2> notes | cmp - <(sh all)
            grep 'no room to keep all of this output' notes
        done
    "#;
    run_with_small_disk(Account::Root, "../data", 80, |shell| shell.check(script));
}

#[host_test(Root)]
fn a_file_gets_only_the_attempt_that_succeeded() {
    let script = r#"
        exits 0 piecework run --host --retries 1 -- \
            sh -c 'if mkdir once 2> /dev/null; then echo part; echo why >&2; exit 1; fi; echo whole'
        equals whole < out
        grep -x why err
    "#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn output_that_looks_like_a_notice_is_printed() {
    let notice = piecework_api::pod::LOG_GAP;
    Shell::new(Account::Root).check(&format!(
        "piecework run --name a --host -- echo '{notice}' > expected
        piecework logs job/a --all --tail 5 | cmp - expected"
    ));
}

#[host_test(Root)]
fn an_attached_run_continues_after_an_outage_and_its_batch_waits() {
    let shell = Shell::new(Account::Root);
    let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(
        r#"
        follow() { piecework run --attach --host "${@:2}" > $1.out 2> $1.err && touch $1.ok; }
        follow one --shell -- 'echo a; until [ -e away ]; do sleep 0.05; done; echo b' &> log &
        # This pause makes the items outlast the time for which a runner may be ahead.
        follow many -k -j1 --batch 40 --array 1-40 --shell -- \
            'until [ -e away ] || [ {} = 1 ]; do sleep 0.05; done
            sleep 0.1 # the pause
            echo {} | tee -a ran' &> log &
        eventually 'test -s one.out -a -s many.out'
        "#,
    );
    server.terminate();
    shell.check(
        r#"
        touch away
        eventually 'grep "the Job continues" one.err && grep "the Job continues" many.err'
        # Without a pause in the batch, it would end in this time.
        sleep 3
        exits 1 grep -x 40 ran
        "#,
    );
    let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(
        r#"
        eventually 'test -e one.ok -a -e many.ok'
        xargs < one.out | equals 'a b'
        seq 40 | cmp - many.out
        cmp ran many.out
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn a_command_is_refused_if_its_results_cannot_be_stored() {
    let script = r#"
        mkdir -m 700 ../data; touch ../data/{piecework-data-dir,history}
        exits 2 piecework run --host -- touch ran
        grep -e --no-history err
        [ ! -e ran ]
        piecework run --no-history --host -- echo hi | equals hi
    "#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn an_edited_command_without_item_rows_is_read_from_its_logs() {
    let script = r#"
        piecework run --dry-run --host -- echo hi |
            sed 's/completions: 1/completions: 3/' > job.yaml
        piecework run --allow-host-processes job.yaml | xargs | equals 'hi hi hi'
    "#;
    Shell::new(Account::Root).check(script);
}

#[host_test(Root)]
fn results_tell_running_items_from_waiting_ones() {
    let shell = Shell::new(Account::Root);
    let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(
        r#"
        for size in 1 2; do
            piecework submit --name a$size --host --array 4-5 -j1 --batch $size --shell -- \
                "until [ -e go$size ]; do sleep 0.05; done; echo {}"
            eventually "piecework results a$size -o csv > rows || grep ^4,Running rows"
            grep ^5,Pending rows
            touch go$size
            timeout 60 piecework wait a$size
        done
        "#,
    );
    server.stop();
}
