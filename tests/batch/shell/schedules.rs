//! The runs of `submit --schedule` behave like the submitted command.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell};

/// `schedule` submits a command that the clock is not expected to start during a test.
const SCHEDULE: &str = r#"
    schedule() { piecework submit --name backup --schedule '7 3 29 2 *' "$@"; }
    count() { piecework get "$1" -o name | grep -c "/backup-" || true; }
    export -f count
"#;

#[smoke_test(Root, Program("newuidmap"))]
fn runs_have_the_callers_files_directory_and_variables() {
    let script = include_str!("schedules/runs_have_the_callers_files_directory_and_variables.bash");
    let shell = Shell::new(Account::Rootless);
    let _server = shell.start_server(Account::Rootless, &[]);
    shell.check(&[SCHEDULE, script].concat());
}

#[host_test(Root)]
fn replacing_a_schedule_keeps_the_inputs_of_an_active_run() {
    let script =
        include_str!("schedules/replacing_a_schedule_keeps_the_inputs_of_an_active_run.bash");
    let shell = Shell::new(Account::Root);
    let _server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(&[SCHEDULE, script].concat());
}

#[host_test(Root)]
fn what_cannot_be_scheduled_is_refused_by_name() {
    let script = include_str!("schedules/what_cannot_be_scheduled_is_refused_by_name.bash");
    Shell::new(Account::Root).check(&[SCHEDULE, script].concat());
}
