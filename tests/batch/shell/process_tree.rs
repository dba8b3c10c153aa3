//! Signals and background processes, on the host and in images, with and without batches.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Mode, Shell};

#[smoke_test(Root)]
fn interrupt_reaches_every_process_and_says_how_to_continue(mode: Mode) {
    Shell::with_busybox(Account::Root).check_in_mode(
        mode,
        include_str!("process_tree/interrupt_reaches_every_process_and_says_how_to_continue.bash"),
    );
}

/// A busy archive delays the response to the Job's creation, but not its Pods.
#[host_test(Root, Program("/usr/bin/python3"))]
fn interrupt_reaches_an_item_that_starts_before_its_job_is_confirmed() {
    let shell = Shell::new(Account::Root);
    std::fs::write(shell.path("home/work/lock.py"), include_str!("lock_archive.py")).unwrap();
    shell.check(
        r#"
        piecework run --host -- true
        python3 lock.py &
        eventually test -e locked
        echo 'for s in INT TERM; do trap "echo $s > got; exit 1" $s; done' > item
        echo 'sleep 999 & touch up; wait' >> item
        piecework run --name a --host -- sh item 2> log &
        eventually test -e up
        kill -INT $!
        exits 130 wait $!
        grep INT got
        grep 'to continue: piecework rerun a --failed' log
        "#,
    );
}

#[host_test(Root)]
fn grace_period_bounds_the_stop(mode: Mode) {
    Shell::with_busybox(Account::Root).check_in_mode(
        mode,
        r#"
        exits 1 piecework run $MODE --array 3,999 -j2 --timeout 2s --grace-period 6s \
            -- sh -c 'trap "sleep {}; echo saved {}" TERM; sleep 999 & wait'
        [ "$(cat out)" = 'saved 3' ]
        "#,
    );
}

#[host_test(Root)]
fn background_processes_finish_or_are_reported(mode: Mode) {
    Shell::with_busybox(Account::Rootless).check_in_mode(
        mode,
        r#"
        # The pause lets the child outlive its parent.
        exits 0 piecework run $MODE --array 1-2 -- sh -c '(sleep 0.3; echo {} | tee {}) &'
        [ "$(sort out 1 2 | xargs)" = '1 1 2 2' ]
        run="piecework run --name a $MODE --array 1 --grace-period 2s"
        exits 0 $run -- sh -c "trap '' TERM; setsid sleep 9$$ >&- 2>&- &"
        grep 'killed background processes (sleep)' err
        piecework history a | grep ChildrenKilled
        exits 1 pgrep -fx "sleep 9$$"
        exits 1 $run -- sh -c 'setsid sleep 999 > result 2>&1 &'
        grep "$PWD/result may be incomplete" err
        exits 1 $run -- sh -c '(sleep 999; touch late) >&- 2>&- &'
        grep 'its results may be incomplete' err
        "#,
    );
}

#[host_test(Root)]
fn programs_end_with_a_killed_run(mode: Mode) {
    check_killed_run(Account::Root, mode);
}

#[host_test(Root)]
fn programs_end_with_a_killed_rootless_run(mode: Mode) {
    check_killed_run(Account::Rootless, mode);
}

fn check_killed_run(account: Account, mode: Mode) {
    Shell::with_busybox(account).check_in_mode(
        mode,
        r#"
        piecework run --name a $MODE --array 1-2 -j1 \
            -- sh -c "[ -e again ] && exit; trap '' TERM; (setsid sleep 9$$ &); sleep 9$$" &
        eventually "pgrep -cfx 'sleep 9$$' | grep 2"
        kill -KILL $!
        eventually "! pgrep -fx 'sleep 9$$'"
        touch again
        piecework rerun a --failed
        piecework history a | grep Stopped
        exits 2 ls -d ~/data/run-*
        "#,
    );
}

#[host_test(Root)]
fn stop_and_user_signals_reach_the_item(mode: Mode) {
    Shell::with_busybox(Account::Root).check_in_mode(
        mode,
        r#"
        piecework run $MODE --array 1 -- sh -c "trap 'touch saved' USR1; sleep 9$$; true" &
        eventually "pgrep -fx 'sleep 9$$'"
        kill -TSTP $!
        eventually "pgrep -r T -fx 'sleep 9$$' && grep stopped /proc/$!/status"
        kill -CONT $!
        eventually "pgrep -r S -fx 'sleep 9$$'"
        kill -USR1 $!
        wait $!
        ls saved
        "#,
    );
}
