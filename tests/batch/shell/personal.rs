//! `submit` starts a server for a user who has none, and work goes on without that user.

use piecework_harness::{host_test, smoke_test};

use super::{Account, Shell};

/// `server_pid` prints the ID of the last server that was ready. No server outlives a script.
const FUNCTIONS: &str = r#"
    server_pid() { grep -o '"pid":[0-9]*' ../data/server.json | cut -d: -f2; }
    has_ended() { ! grep -qs . "/proc/$1/cmdline"; }
    export -f server_pid has_ended
    trap 'touch go; piecework server --stop || true' EXIT
    gate='touch started; until [ -e go ]; do sleep 0.1; done'
"#;

fn check(shell: &Shell, script: &str) {
    shell.check(&[FUNCTIONS, script].concat());
}

#[host_test(Root)]
fn queued_and_scheduled_work_goes_on_after_the_terminal_closes() {
    let script =
        include_str!("personal/queued_and_scheduled_work_goes_on_after_the_terminal_closes.bash");
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn simultaneous_submissions_share_one_detached_server() {
    let script = include_str!("personal/simultaneous_submissions_share_one_detached_server.bash");
    check(&Shell::new(Account::WithoutUserNamespaces), script);
}

#[host_test(Root)]
fn an_idle_server_exits_and_its_jobs_stay_usable() {
    let script = include_str!("personal/an_idle_server_exits_and_its_jobs_stay_usable.bash");
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn old_commands_retire_into_the_history_and_stay_usable() {
    let script = include_str!("personal/old_commands_retire_into_the_history_and_stay_usable.bash");
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn submissions_and_idle_checks_make_few_requests() {
    let script = r#"
        export PIECEWORK_CONFIG=$PWD/server.toml
        echo "audit-log = '$PWD/audit'" > server.toml
        piecework server --start
        piecework submit --name held --host -- sh -c "$gate"
        piecework suspend held
        checks() { grep -c '"requestURI":"/apis/batch/v1/namespaces/default/jobs/held".*kubernetes-admin' audit; }
        export -f checks
        : > audit
        eventually '[ "$(checks)" -ge 1 ]'
        : > audit
        eventually '[ "$(checks)" -ge 2 ]'
        exits 1 grep '"requestURI":"/apis/batch/v1/jobs' audit

        : > audit
        piecework submit --host -- true
        test "$(grep -c '"sourceIPs":\["127.0.0.1"\].*kubernetes-admin' audit)" -le 20
        grep -c '"requestURI":"/livez"' audit | equals 1
        piecework cancel held"#;
    check(&Shell::new(Account::Rootless), script);
}

#[smoke_test(Root)]
fn work_survives_a_stop_a_crash_and_an_upgrade() {
    let script = include_str!("personal/work_survives_a_stop_a_crash_and_an_upgrade.bash");
    check(&Shell::new(Account::Rootless), script);
}

#[smoke_test(Root)]
fn waiting_commands_restart_a_dead_server_but_not_a_stopped_one() {
    let script =
        include_str!("personal/waiting_commands_restart_a_dead_server_but_not_a_stopped_one.bash");
    check(&Shell::new(Account::Rootless), script);
}

#[smoke_test(Root)]
fn a_later_submission_gets_none_of_the_first_ones_limits(account: Account) {
    let script =
        include_str!("personal/a_later_submission_gets_none_of_the_first_ones_limits.bash");
    check(&Shell::new(account), script);
}

#[host_test(Root)]
fn the_dashboard_starts_the_server_but_waits_for_a_stopped_one() {
    let script = r#"
        open_dashboard() {
            piecework ui --print-url >"$1" 2>&1 </dev/null &
            eventually "grep code= $1"
        }
        open_dashboard first
        kill $!
        grep 'Started a personal server' first

        piecework submit --name a --host -- true
        piecework wait a
        piecework server --stop
        open_dashboard second
        grep 'only the Job history.*piecework server --start' second
        piecework server --start
        eventually "grep 'the dashboard shows it' second"
        kill $!"#;
    check(&Shell::new(Account::Rootless), script);
}

#[smoke_test(Root)]
fn no_server_starts_inside_an_item_or_an_allocation() {
    let script = r#"
        inner="env -i HOME=$HOME PIECEWORK_DATA_DIR=../data $(type -P piecework) submit --host -- true"
        exits 1 piecework run --host -- $inner
        grep 'inside an item.*piecework run' err
        SLURM_JOB_ID=7 exits 2 piecework submit --host -- true
        grep 'inside a Slurm allocation.*piecework run' err
        SLURM_JOB_ID=7 exits 2 piecework server --start
        test ! -e ../data/server.json

        piecework run --attach --host --cpus 0 -- $inner
        SLURM_JOB_ID=7 piecework submit --host -- true"#;
    check(&Shell::new(Account::Rootless), script);
}

#[smoke_test(Root)]
fn a_run_is_rerun_like_a_run_beside_a_server() {
    let script = r#"
        piecework submit --name daily --schedule @yearly --host -- true
        exits 1 piecework run --name t --host --array 1-2 -- sh -c '[ $0 = 1 -o -e fixed ]' {}
        exits 1 piecework rerun t --failed --keep-order --quiet
        piecework get jobs -o name | equals ''
        exits 2 piecework rerun t --failed --detach --keep-order
        touch fixed
        piecework rerun t --failed --detach | equals t-rerun-2
        piecework get job/t-rerun-2 -o 'jsonpath={..requests.cpu}' | equals 1
        piecework wait t"#;
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn items_run_once_if_the_namespace_holder_dies_with_the_server() {
    let script = r#"
        piecework submit --name host --host --cpus 0 -- sh -c "echo host >> runs; $gate; echo one"
        piecework submit --name image --image busybox --here --cpus 0 -- \
            sh -c "echo image >> runs; $gate; echo two"
        eventually '[ $(cat runs | wc -l) = 2 ]'
        holder=$(grep -o '"pid":[0-9]*' ../data/namespaces.json | cut -d: -f2)
        kill -KILL $(server_pid) $holder
        eventually "has_ended $(server_pid) && has_ended $holder"
        piecework wait $(piecework submit --host --cpus 0 -- true)

        touch go
        piecework wait host image --timeout 60s
        sort runs | xargs | equals 'host image'
        piecework results host | equals one
        piecework results image | equals two"#;
    check(&Shell::with_busybox(Account::Rootless), script);
}

#[host_test(Root)]
fn only_the_listed_gpus_are_used() {
    let script = include_str!("personal/only_the_listed_gpus_are_used.bash");
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn a_job_that_fits_no_node_gets_a_warning() {
    let script = r#"
        exits 0 piecework submit --host --cpus 9999 -- true
        grep 'warning: no node.*--cpus 9999' err
        exits 0 piecework submit --image busybox --memory 900Ti -- true
        grep 'warning: no node.*--memory 900Ti' err
        exits 0 piecework submit --host --cpus 1 -- true
        exits 1 grep 'no node' <<< "$(cat err)""#;
    check(&Shell::new(Account::Rootless), script);
}

#[smoke_test(Root)]
fn only_cpus_decides_what_an_item_waits_for() {
    let script = include_str!("personal/only_cpus_decides_what_an_item_waits_for.bash");
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn a_queue_of_commands_is_explained_in_their_terms() {
    let script = r#"
        piecework submit --name d --host --cpus all -- sh -c "$gate" 2> notes
        for name in z y x w; do
            piecework submit --name $name --host --cpus 1 -- true 2>> notes
        done
        grep -c 'cpus is not enforced' notes | equals 1
        eventually 'piecework why z | grep "waits for 1 cpu to become free"'
        piecework why z | grep 'CPUs are held by default/d '"($(nproc))"
        piecework why z | grep -x 'try: piecework queue'
        piecework queue | awk '$1 ~ /^[w-z]$/ {print $1}' | xargs | equals 'z y x w'

        piecework run --name d --host -- true
        exits 2 piecework cancel d
        piecework cancel d $(grep -o -e '--kubeconfig .*' err) | equals 'job/d cancelled'
        piecework wait w"#;
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn cancelling_everything_fails_if_the_server_is_stopped() {
    let script = r#"
        piecework submit --name waiting --host --cpus 9999 -- true
        piecework server --stop
        piecework run --name live --host -- sh -c "$gate" &
        eventually '[ -e started ]'
        exits 2 piecework cancel --all
        grep 'covers only.*server --start' err
        exits 1 wait $!"#;
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn a_configured_server_is_never_replaced() {
    let shell = Shell::new(Account::Rootless);
    let mut server = shell.start_server(Account::Rootless, &[]);
    shell.check("exits 2 piecework server --stop; grep 'not a personal one' err");
    server.stop();
    let script = r#"
        exits 2 piecework submit --host -- true
        grep 'no server is running' err
        mkdir plain
        exits 2 piecework get jobs --data-dir plain
        rmdir plain
        export PIECEWORK_DATA_DIR=$PWD/fresh
        exits 2 env KUBECONFIG=missing piecework submit --host -- true
        echo 'listen = "127.0.0.1:1"' > server.toml
        exits 2 env PIECEWORK_CONFIG=server.toml piecework submit --host -- true
        test ! -e fresh/server.json
        exits 2 piecework server --start --listen 127.0.0.1:1
        grep -e '--listen cannot be used' err

        piecework server --start
        piecework server --stop
        echo 'history-max-age = "soon"' > server.toml
        exits 2 env PIECEWORK_CONFIG=server.toml piecework submit --host -- true
        grep "server.toml:1: invalid value 'soon'" err"#;
    check(&shell, script);
}

#[host_test(Root)]
fn the_main_command_of_a_container_starts_no_server() {
    let script = r#"
        exits 2 unshare --pid --fork --mount-proc piecework submit --host -- true
        grep 'a container that runs only this command.*docker exec' err"#;
    Shell::new(Account::Root).check(script);
}

#[smoke_test(Root)]
fn variables_stay_out_of_the_job_and_end_with_it() {
    let script = include_str!("personal/variables_stay_out_of_the_job_and_end_with_it.bash");
    check(&Shell::with_busybox(Account::Root), script);
}

#[smoke_test(Root)]
fn a_schedule_changes_only_as_asked() {
    let script = include_str!("personal/a_schedule_changes_only_as_asked.bash");
    check(&Shell::new(Account::Root), script);
}

#[host_test(Root)]
fn commands_name_a_server_whose_process_is_stopped() {
    let script = r#"
        piecework submit --name a --host -- sh -c "$gate"
        eventually 'test -e started'
        piecework wait a 2> wait.log &
        waiting=$!
        pid=$(server_pid)
        kill -STOP $pid
        piecework queue > queue.out 2> queue.log &
        for log in wait.log queue.log; do
            eventually "grep 'has not responded.*kill -CONT $pid' $log"
        done
        kill -CONT $pid
        wait $!
        grep -w a queue.out
        touch go
        wait $waiting
    "#;
    check(&Shell::new(Account::Rootless), script);
}
