//! What `run` and `history` tell the user of a command.

use piecework_harness::host_test;

use super::{Account, Shell};

#[host_test(Root)]
fn a_broken_sweep_is_reported_early_then_listed_and_purged_as_one() {
    Shell::new(Account::Root).check(include_str!(
        "messages/a_broken_sweep_is_reported_early_then_listed_and_purged_as_one.bash"
    ));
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
