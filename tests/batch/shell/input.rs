//! Standard input, terminals and live output.

use piecework_harness::{Variant, host_test, smoke_test};

use super::{Account, Shell};

/// The options that choose the host or an image, and a temporary or a running server.
#[derive(Clone, Copy)]
struct Place(&'static str);

impl Variant for Place {
    const ALL: &[(&str, Self)] = &[
        ("host", Self("--host")),
        ("host_on_a_server", Self("--attach --host")),
        ("image", Self("--image busybox --here")),
        ("image_on_a_server", Self("--attach --image busybox --here")),
    ];
}

/// Runs a script with `$RUN` set to `piecework run` and the options of `place`.
fn check_in_place(place: Place, script: &str) {
    let shell = Shell::with_busybox(Account::Root);
    let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(&format!("export RUN='piecework run {}'\n{script}", place.0));
    server.stop();
}

#[host_test(Root)]
fn piped_input_reaches_every_attempt_of_a_single_item(place: Place) {
    check_in_place(
        place,
        r#"
        head -c 3000000 /dev/urandom > random
        cat random | $RUN -i -- cat > copy
        cmp random copy
        exits 0 $RUN -i -- head -1 < <(yes)
        grep y out
        seq 5 | exits 0 $RUN -i -- true
        seq 5 | exits 0 $RUN -i --retries 1 -- sh -c 'wc -l >> counts; ! mkdir once'
        xargs < counts | equals '5 5'; rm counts

        seq 5 | $RUN -i --name a$$ -- wc -l
        exits 2 piecework rerun a$$
        seq 7 | piecework rerun a$$ | equals 7
        "#,
    );
}

#[smoke_test(Root)]
fn input_is_delivered_or_unreadable_and_a_loop_keeps_its_own(place: Place) {
    check_in_place(
        place,
        r#"
        for options in '--array 1-2' '--retries 1'; do
            seq 5 | exits 1 $RUN $options -- cat
            grep 'piped input, which could not reach its items' err
        done
        $RUN --array 1-2 -- cat < /dev/null | equals ''
        case $RUN in
        *--attach*)
            seq 5 | exits 1 $RUN -- cat
            name=$(seq 5 | ${RUN/run --attach/submit} -- cat)
            exits 1 piecework wait $name
            ;;
        *) seq 5 | $RUN -- wc -l | equals 5 ;;
        esac

        seq 2 > list
        for options in '' '--retries 1'; do
            while read -r n; do $RUN $options -- echo $n 2>> notes; done < list | xargs | equals '1 2'
        done
        exits 1 grep 'standard input' notes
        "#,
    );
}

#[smoke_test(Root)]
fn unfinished_lines_are_live(place: Place) {
    check_in_place(
        place,
        r#"
        mkfifo gate
        $RUN -- sh -c 'printf "Name: "; printf "\r10%%" >&2; cat gate
            printf "\r99%%" >&2; exit 1' > prompt 2> bar &
        eventually 'grep Name: prompt && grep 10% bar'
        : > gate
        exits 1 wait $!
        grep -x $'\r10%\r99%' bar
        exits 1 grep -F '\r' bar
        "#,
    );
}

#[smoke_test(Root, Program("script"))]
fn terminal_has_its_size_and_job_control(place: Place) {
    check_in_place(
        place,
        r#"
        type_keys() {
            eventually grep -q ready: screen
            echo "stty size > size; sleep 9$$"
            eventually "pgrep -fx 'sleep 9$$' >&2"
            printf '\3'
            eventually "! pgrep -fx 'sleep 9$$' >&2"
            echo 'echo $((6 * 7))! > /dev/tty; exit'
            eventually test -s after
        }
        type_keys | script -qec 'stty rows 31 cols 97; stty -g > before
            $RUN -it -e PS1=ready: -- sh && stty -g > after' /dev/null > screen
        grep '31 97' size; grep '42!' screen; cmp before after
        "#,
    );
}

#[host_test(Root)]
fn command_fails_when_its_client_dies() {
    let shell = Shell::new(Account::Root);
    let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(
        r#"
        exits 2 piecework submit --host -it -- sh
        exits 2 piecework run --host --array 1-2 -it -- sh
        piecework run --attach --name a --host -it -- sh -c 'touch up; sleep 999' &
        eventually test -e up
        kill -KILL $!
        exits 1 piecework wait a

        mkfifo input; exec 3<> input; echo first >&3
        piecework run --attach --name b --host -i -- tee part < input &
        eventually grep first part
        kill -KILL $!
        exits 1 piecework wait b
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn command_fails_when_a_killed_server_cuts_its_input() {
    Shell::new(Account::Root)
        .check(include_str!("input/command_fails_when_a_killed_server_cuts_its_input.bash"));
}

#[host_test(Root, Program("script"))]
fn prompts_and_loops_work_on_a_terminal() {
    Shell::new(Account::Root).check(
        r#"
        touch old
        type_keys() { echo y; eventually test -e 1; printf '\3'; }
        type_keys | SHELL=/bin/bash script -qc 'piecework run --host -- rm -i old
            for i in 1 2; do piecework run --host -- sh -c "touch $i; [ $i = 2 ] || sleep 999"; done
        ' /dev/null
        [ "$(ls)" = 1 ]
        "#,
    );
}

#[host_test(Root)]
fn piped_input_with_a_placeholder_needs_one_of_two_spellings() {
    Shell::new(Account::Root).check(include_str!(
        "input/piped_input_with_a_placeholder_needs_one_of_two_spellings.bash"
    ));
}

#[host_test(Root)]
fn the_argument_count_of_xargs_is_not_taken_for_a_namespace() {
    Shell::new(Account::Root).check(
        r#"
        for option in '-n 2' -n2 -kn2; do
            exits 2 piecework run --host --array 1-2 $option -- echo --namespace
            grep xargs err
        done
        piecework run --host --array 1-2 $(grep -o -e '--namespace.*' err) -- true
        piecework run --host --array 1-2 -n team2 -- true
        "#,
    );
}

#[host_test(Root)]
fn a_dependent_job_says_that_its_list_is_read_now() {
    Shell::new(Account::Root).check(
        r#"
        seq 3 > parts
        submit() { piecework submit --dry-run --host "$@" -- echo; }
        for options in '--after p --each-line' '--after-any p --header --each-row'; do
            exits 0 submit $options parts
            grep 'parts is read now, not after job/p' err
        done
        exits 2 submit --after p --each-line missing
        grep 'missing is read now' err
        submit --after p --array 1-2 2> notes
        submit --each-line parts 2>> notes
        exits 1 grep 'read now' notes
        "#,
    );
}
