//! The runs of `submit --schedule` behave like the submitted command.

use piecework_harness::host_test;

use super::{Account, Shell};

/// `schedule` submits a command that the clock is not expected to start during a test.
const SCHEDULE: &str = r#"
    schedule() { piecework submit --name backup --schedule '7 3 29 2 *' "$@"; }
    count() { piecework get "$1" -o name | grep -c "/backup-" || true; }
    export -f count
"#;

#[host_test(Root, Program("newuidmap"))]
fn runs_have_the_callers_files_directory_and_variables() {
    let script = r#"
        printf '#!/bin/sh\necho "$WORD $(umask) $PWD" | tee archive\ntest ! -e broken\n' > backup
        chmod +x backup
        piecework run --name backup --host -- echo trial
        # This pause separates the creation times, which have whole seconds.
        sleep 1
        (umask 027; WORD=kept TZ=Asia/Tokyo exits 0 schedule --host \
            --on-failure 'cat > "$WORD.part"; mv "$WORD.part" "$WORD"' -- ./backup)
        grep -x backup out
        grep -E 'next runs \(Asia/Tokyo\): (... ....-02-29 03:07(, |$)){3}' err
        exits 2 piecework wait backup
        grep 'has no run yet' err

        piecework wait "$(piecework trigger backup)"
        equals "kept 0027 $PWD" < archive
        [ -O archive ]
        for reader in 'logs backup' 'logs cronjob/backup --all' 'results backup'; do
            piecework $reader | equals "kept 0027 $PWD"
        done

        touch broken
        piecework trigger backup
        exits 1 piecework wait backup
        eventually grep backup-run-2 kept
        exits 0 piecework why backup
        grep 'The next run is due' out
        grep 'exit code 1' out
        rm broken
        piecework wait "$(piecework rerun backup-run-2)"
        piecework history backup | awk '{print $1, $2}' | xargs |
            equals 'NAME STATUS backup-run-2 Complete backup-run-1 Complete'

        piecework wait "job/$(piecework submit --name backup --host -- true)"
        exits 2 piecework wait backup
        grep 'write job/backup or cronjob/backup' err
    "#;
    let shell = Shell::new(Account::Rootless);
    let _server = shell.start_server(Account::Rootless, &[]);
    shell.check(&[SCHEDULE, script].concat());
}

#[host_test(Root)]
fn replacing_a_schedule_keeps_the_inputs_of_an_active_run() {
    let script = r#"
        replace() {
            printf '%s\n' a$1 b$1 | WORD=$1 exits 0 schedule --host -j 1 --each-line - --shell -- \
                'until [ -e go ]; do sleep 0.1; done; echo {} $WORD'
        }
        piecework run --name backup --host -- echo trial
        # This pause separates the creation times, which have whole seconds.
        sleep 1
        replace 1
        grep 'as they are now' err
        piecework trigger backup
        exits 2 piecework trigger backup
        for command in cancel 'update --timeout 1h'; do
            exits 2 piecework $command backup
            grep 'write job/backup-run-1.*delete cronjob/backup' err
        done
        piecework suspend backup
        for version in 2 3 4; do replace $version; done
        grep 'cronjob/backup replaced' err
        grep 'stays paused' err
        # Those of the active run, and of the last two versions.
        count secrets | equals 3
        count configmaps | equals 3
        touch go
        piecework wait backup
        piecework results backup | xargs | equals 'a1 1 b1 1'
        piecework wait "$(piecework trigger backup)"

        piecework delete cronjob/backup
        eventually '[ $(count secrets)$(count configmaps)$(count jobs) = 000 ]'
        piecework results backup | xargs | equals 'a4 4 b4 4'
        exits 0 piecework why backup
        grep 'is deleted' err
        exits 2 piecework history cronjob/typo

        schedule --dry-run --host -- true | piecework apply -f -
        exits 2 schedule --host -- true
        grep 'comes from a manifest' err
        count secrets | equals 0
        # The names of the deleted runs still select their records.
        piecework trigger backup | equals backup-run-3
    "#;
    let shell = Shell::new(Account::Root);
    let _server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(&[SCHEDULE, script].concat());
}

#[host_test(Root)]
fn what_cannot_be_scheduled_is_refused_by_name() {
    let script = r#"
        for option in --after=other --resume --interactive --tty --gang=2; do
            exits 2 schedule $option --host -- true
            grep "^error: .*${option%=*}" err
        done
        exits 2 schedule job.yaml
        refuse() {
            exits 2 piecework submit --name "${3-a}" --schedule "$1" --host -- true
            grep "$2" err
        }
        refuse @reboot systemd
        refuse '0 0 30 2 *' 'no date matches'
        refuse @daily 'at most 52' "$(printf 'a%.0s' {1..53})"
        TZ=XYZ-3 refuse @daily 'time zone has no known name'
        piecework submit --dry-run --name a --schedule '0 3 * * fri-sun' --image busybox |
            grep -F '0 3 * * 5,6,0'
    "#;
    Shell::new(Account::Root).check(&[SCHEDULE, script].concat());
}
