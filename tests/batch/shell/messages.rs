//! What `run` and `history` tell the user of a command.

use piecework_harness::host_test;

use super::{Account, Shell};

#[host_test(Root)]
fn a_broken_sweep_is_reported_early_then_listed_and_purged_as_one() {
    Shell::new(Account::Root).check(
        r#"
        echo '[ -e fixed ] && exit; [ $1 = slow ] || exit 7; touch up; exec sleep 999' > work
        piecework run --name fit --host --each x=a,b,c,d,e,slow -j1 --batch off \
            -- sh work {x} 2> notes &
        eventually "[ -e up ] && grep 'first 5 items all failed with exit code 7' notes"
        kill $!
        exits 130 wait $!
        grep -A1 'stopped 1 running item' notes | grep x=slow
        exits 1 grep -e job.batch -e Pod notes

        exits 1 piecework rerun fit --index 0
        touch fixed
        piecework rerun fit --failed
        exits 0 piecework history
        grep -c fit out | equals 1
        grep -E '^fit +Complete +6/6 .*sh work' out
        piecework history --failed | equals ''
        exits 0 piecework history fit
        grep "^Directory: *$PWD" out
        grep -E '^fit-rerun-1 +Failed +0/1 .*sh work' out
        piecework history --purge fit-rerun-1
        piecework history | equals ''
        "#,
    );
}

#[host_test(Root)]
fn a_closed_pipe_ends_a_run_quietly() {
    Shell::new(Account::Root).check(
        r#"
        read_one_line() { piecework run --name a --host "$@" | head -1; }
        exits 141 read_one_line --array 1-2 -j2 \
            -- sh -c "[ {} = 1 ] || exec sleep 9$$; seq 99999"
        grep -v '^+' err | equals 'job/a created'
        exits 1 pgrep -fx "sleep 9$$"

        # This reader leaves after the Job has finished.
        read_nothing() {
            piecework run --name b --host --array 1-2 -- seq 15000 |
                eventually 'piecework history 2>&1 | grep "^b  *Complete"'
        }
        exits 141 read_nothing
        grep -v '^+' err | equals 'job/b created'
        exits 2 ls -d ~/data/run-*
        "#,
    );
}
