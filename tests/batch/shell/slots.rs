//! Items that share a Pod keep their own processes, output and outcome.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell};

#[smoke_test(Root)]
fn an_item_is_stopped_without_its_neighbours_in_the_same_pod() {
    let shell = Shell::new(Account::Root);
    let _server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(
        r#"
        echo '(setsid sleep 9$0$1 &); echo up $1; until [ -e go ]; do sleep 0.05; done' > item
        echo 'pkill -fx "sleep 9$0$1"' >> item
        piecework submit --name a --host --cpus 0 --array 1-4 -j 3 -- sh -c "$(cat item)" $$ {}
        eventually "piecework why a | grep 'Running items: .*1.*2.*3'"
        piecework get pods -o name | wc -l | equals 1
        piecework why a | grep '3 active'
        eventually "piecework logs a --index 3 | grep 'up 3'"
        eventually "pgrep -cfx 'sleep 9$$[1-4]' | grep -x 3"
        piecework cancel a --index 2
        eventually "pgrep -fx 'sleep 9$$4'"
        exits 1 pgrep -fx "sleep 9$$2"
        pgrep -cfx "sleep 9$$[134]" | equals 3
        touch go
        exits 1 piecework wait a
        piecework why a | grep '3 of 4 succeeded, 1 cancelled'
        "#,
    );
}

#[host_test(Root)]
fn an_interrupt_reaches_every_slot_once_and_names_its_item(account: Account) {
    Shell::new(account).check(
        r#"
        echo '[ -e again ] && echo $1 && exit; trap "echo $1 >> got; exit 1" INT' > item
        echo 'sleep 999 & echo $1 >> started; wait' >> item
        piecework run --name a --host --array 1-30 -j 20 -- sh item {} $$ 2> log &
        eventually '[ $(wc -l < started) = 20 ]'
        kill -TSTP $!
        eventually "[ \$(pgrep -c -r T -fx 'sh item [0-9]+ $$') -ge 20 ]"
        eventually grep stopped /proc/$!/status
        kill -CONT $!
        eventually "! pgrep -r T -fx 'sh item [0-9]+ $$'"
        kill -INT $!
        exits 130 wait $!
        grep 'stopped 20 running items' log
        sort -n started | cmp <(seq 20) -
        sort -n got | cmp <(seq 20) -
        touch again
        piecework rerun a --failed | sort -n | cmp <(seq 30) -
        "#,
    );
}

#[host_test(Root)]
fn each_slot_has_its_own_timeout_and_memory() {
    Shell::new(Account::Root).check(
        r#"
        # The pauses let both items be sampled while the first holds its memory.
        echo '{ head -c $1M /dev/zero; touch $1; until [ -e 200 ]; do sleep 0.05; done' > item
        echo 'sleep 1; } | tail > /dev/null' >> item
        piecework run --name a --host --each size=200,1 -j 2 -- sh item {}
        piecework results a -o json | grep -cE '"peakMemoryBytes":[0-9]{9}' | equals 1
        exits 1 piecework run --name b --host --array 1-3 -j 2 --timeout 1s -- sleep 99{}
        piecework why b | grep '3 items failed with DeadlineExceeded'
        "#,
    );
}

#[host_test(Root)]
fn a_killed_supervisor_interrupts_only_its_own_item() {
    Shell::new(Account::Root).check(
        r#"
        cat > item << 'END'
            echo $1 >> started
            if [ $1 = 1 ]; then
                until [ -e again ] && ! pgrep -fx "sleep 9$2" > /dev/null; do sleep 0.05; done
            elif [ ! -e again ]; then
                sleep 9$2 &
                until pgrep -fx "sleep 9$2" > /dev/null; do sleep 0.05; done
                touch again; kill -KILL $PPID; wait
            fi
            echo $1
END
        piecework run --name a --host --array 1-2 -j 2 -k -- sh item {} $$ > out
        xargs < out | equals '1 2'
        sort started | xargs | equals '1 2 2'
        piecework history a | grep -c RunnerFailed | equals 1
        "#,
    );
}

#[host_test(Root)]
fn a_hangup_of_one_supervisor_gives_no_item_the_exit_code_of_another() {
    Shell::new(Account::Root).check(
        r#"
        echo '[ $1 = 1 ] && exit 3; [ -e again ] && exit' > item
        echo 'touch again; kill -HUP $PPID; sleep 999' >> item
        exits 1 piecework run --host --array 1-2 -j 2 -- sh item {}
        grep '1 of 2 succeeded, 1 failed' err
        "#,
    );
}

#[host_test(Root)]
fn a_low_limit_on_descriptors_loses_and_repeats_no_item() {
    Shell::new(Account::Root).check(
        r#"
        ulimit -Sn 100
        piecework run --host --array 1-60 -j 60 -- sh -c 'echo {} >> started; exec sleep 0.$0' 5
        sort -n started | cmp <(seq 60) -
        "#,
    );
}

#[host_test(Root)]
fn the_items_of_all_slots_end_with_a_killed_run(account: Account) {
    Shell::new(account).check(
        r#"
        piecework run --name a --host --array 1-5 -j3 \
            -- sh -c "[ -e again ] && exit; trap '' TERM; (setsid sleep 9$$ &); sleep 9$$" &
        eventually "pgrep -cfx 'sleep 9$$' | grep 6"
        kill -KILL $!
        eventually "! pgrep -fx 'sleep 9$$'"
        touch again
        piecework rerun a --failed
        "#,
    );
}

#[host_test(Root, KernelFile("/sys/fs/cgroup/memory/memory.limit_in_bytes"))]
fn an_oom_kill_fails_its_item_whatever_the_exit_code_and_no_other() {
    Shell::new(Account::Root).check(
        r#"
        outer=/sys/fs/cgroup/memory$(sed -n 's/.*:memory://p' /proc/self/cgroup)
        limited=$(mktemp -d -p $outer)
        trap 'echo $$ > $outer/tasks; find $limited -type d -delete' EXIT
        echo 600M > $limited/memory.limit_in_bytes
        echo 0 > $limited/memory.swappiness
        echo $$ > $limited/tasks
        echo 'case $1 in 1) until [ -e go ]; do sleep 0.05; done;;' > item
        echo '2) tail /dev/zero | cat;; 3) touch go;; esac' >> item
        exits 1 piecework run --name a --host --array 1-3 -j 2 -- sh item {}
        grep '2 of 3 succeeded' err
        piecework why a | grep '1 item failed with OOMKilled.*index 2'
        piecework history a | grep PodOutOfMemory
        "#,
    );
}
