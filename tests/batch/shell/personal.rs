//! `submit` starts a server for a user who has none, and work goes on without that user.

use piecework_harness::host_test;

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
    let script = r#"
        mkdir documents backups
        echo precious > documents/thesis
        cat > typed <<'TYPED'
            set -ex
            piecework submit --name first --host -- sh -c "$GATE; echo first >> order"
            for name in zzzz yyy xx; do
                piecework submit --name $name --host -- sh -c "echo $name >> order"
            done
            piecework submit --name a --host --on-failure 'cat > notice' -- \
                sh -c 'echo a >> order; echo out of paper >&2; exit 3'
            piecework submit --name backup --schedule '* * * * *' --host -- \
                tar czf backups/documents.tar.gz documents
            echo $$ > shell.pid
            exec sleep 600
TYPED
        # With one CPU, the commands run one after the other.
        cpu=$(grep Cpus_allowed_list /proc/self/status | grep -o '[0-9]*$')
        GATE=$gate taskset -c $cpu script -qfc 'bash typed' screen > /dev/null &
        eventually '[ -s shell.pid ] && [ -e started ]' || { cat screen; false; }
        kill -KILL $!
        eventually 'has_ended $(cat shell.pid)'
        grep -c 'Started a personal server' screen | equals 1
        grep -c 'The server will survive .* logout.* reboot' screen | equals 2
        test ! -e order

        touch go
        eventually 'grep -s "out of paper" notice'
        grep 'exit code 3' notice
        xargs < order | equals 'first zzzz yyy xx a'
        archived='tar xzOf backups/documents.tar.gz documents/thesis 2>&1 | grep -x precious'
        eventually "$archived" || eventually "$archived"
        piecework delete cronjob backup"#;
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn simultaneous_submissions_share_one_detached_server() {
    let script = r#"
        for name in a b c; do
            (PROJECT=secret piecework submit --name $name --host -- echo $name 2> $name.err 7>&1 |
                equals $name) &
            pids+=($!)
        done
        for pid in "${pids[@]}"; do wait $pid; done
        cat ?.err | grep -c 'Started a personal server' | equals 1
        piecework wait a b c
        pid=$(server_pid)
        cut -d' ' -f6 /proc/$pid/stat | equals $pid
        readlink /proc/$pid/cwd | equals /
        exits 1 grep PROJECT /proc/$pid/environ

        # An explicit -j holds, whatever the number of CPUs.
        items=$(($(nproc) + 1))
        meet='touch $0.$1; until [ $(ls $0.* | wc -l) = '$items' ]; do sleep 0.1; done'
        piecework submit --name wide --host --array 1-$items -j $items -- sh -c "$meet" wide {}
        piecework wait wide --timeout 60s
        piecework submit --name widened --host --array 1-$items -- sh -c "$meet" widened {}
        piecework update widened -j $items
        piecework wait widened --timeout 60s

        piecework submit --name daily --schedule @daily --host -- true
        mv ../data ../moved
        eventually "has_ended $pid""#;
    check(&Shell::new(Account::WithoutUserNamespaces), script);
}

#[host_test(Root)]
fn an_idle_server_exits_and_its_jobs_stay_usable() {
    let script = r#"
        mkdir ../.kube
        echo '{"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}],
            "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:1"}}]}' > ../.kube/config
        exits 1 piecework submit --image busybox -- true
        test ! -e ../data/server.json
        piecework submit --name a --host -- sh -c 'echo kept; test -e repaired'
        eventually 'has_ended $(server_pid)'
        exits 1 piecework get jobs
        exits 1 grep Warning <<< "$(cat err)"
        exits 1 piecework delete jobs --all
        grep 'refusing.*has just exited' err

        exits 1 piecework wait a
        piecework logs a 2> notes | equals kept
        exits 1 grep Warning notes
        has_ended $(server_pid)
        idle() { piecework server --stop; grep Idle ../data/server.json; }
        piecework get job a | grep Failed
        idle
        touch repaired
        piecework rerun a
        piecework wait a
        idle
        piecework submit --name b --after a --host -- true
        piecework wait b
        idle
        exits 2 piecework submit --name b --host -- true
        idle
        $(grep -o 'piecework delete job/b[^`]*' err || echo false)
        piecework submit --name b --host -- true
        piecework wait b
        idle
        rm ../.kube/config
        piecework get jobs | grep '^b '"#;
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn work_survives_a_stop_a_crash_and_an_upgrade() {
    let script = r#"
        piecework submit --name a --host --array 1-2 -j1 -- sh -c "echo {} >> runs; $gate"
        eventually '[ -e started ]'
        exits 0 piecework server --stop
        grep 'Running items go on' err
        exits 0 piecework why a
        grep 'stopped.*server --start' err
        exits 2 piecework cancel a
        has_ended $(server_pid)
        piecework server --start

        kill -KILL $(server_pid)
        eventually 'has_ended $(server_pid)'
        exits 0 piecework why a
        grep 'has been restarted' err

        old=$(server_pid)
        cp ../../bin/piecework ../../bin/new
        mv ../../bin/new ../../bin/piecework
        piecework wait $(piecework submit --host -- true)
        server_pid | equals $old
        sed -i 's/"version":"[^"]*"/"version":"0.0.0"/' ../data/server.json
        piecework wait $(piecework submit --host -- true)
        has_ended $old

        touch go
        piecework wait a
        xargs < runs | equals '1 2'"#;
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn items_run_once_if_the_namespace_holder_dies_with_the_server() {
    let script = r#"
        piecework submit --name host --host -j1 -- sh -c "echo host >> runs; $gate; echo one"
        piecework submit --name image --image busybox --here -j1 -- \
            sh -c "echo image >> runs; $gate; echo two"
        eventually '[ $(cat runs | wc -l) = 2 ]'
        holder=$(grep -o '"pid":[0-9]*' ../data/namespaces.json | cut -d: -f2)
        kill -KILL $(server_pid) $holder
        eventually "has_ended $(server_pid) && has_ended $holder"
        piecework wait $(piecework submit --host -j1 -- true)

        touch go
        piecework wait host image --timeout 60s
        sort runs | xargs | equals 'host image'
        piecework results host | equals one
        piecework results image | equals two"#;
    check(&Shell::with_busybox(Account::Rootless), script);
}

#[host_test(Root)]
fn only_the_listed_gpus_are_used() {
    let script = r#"
        show='echo $CUDA_VISIBLE_DEVICES'
        CUDA_VISIBLE_DEVICES=7 piecework submit --name busy --host -j1 -- sh -c "$show; $gate"
        eventually '[ -e started ]'
        CUDA_VISIBLE_DEVICES=2,3 piecework submit --name a --host --gpus 2 -- sh -c "$show"
        piecework wait a --timeout 60s
        piecework logs a | equals 2,3
        exits 2 env CUDA_VISIBLE_DEVICES=0 piecework submit --host --gpus 1 -- true
        grep 'CUDA_VISIBLE_DEVICES=2,3.*server --stop' err
        touch go
        piecework wait busy
        piecework logs busy | equals 7

        piecework server --stop
        piecework rerun a
        piecework wait a --timeout 60s
        piecework server --stop
        CUDA_VISIBLE_DEVICES=5 piecework submit --name b --host --gpus 1 -- sh -c "$show"
        piecework wait b --timeout 60s
        piecework logs b | equals 5"#;
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn a_job_that_fits_no_node_gets_a_warning() {
    let script = r#"
        exits 2 env -u PIECEWORK_DATA_DIR piecework queue
        grep '`piecework submit` starts one' err
        exits 0 piecework submit --host --cpus 9999 -- true
        grep 'Warning: no node.*--cpus 9999' err
        exits 0 piecework submit --image busybox --memory 900Ti -- true
        grep 'Warning: no node.*--memory 900Ti' err
        exits 0 piecework submit --host --cpus 1 -- true
        exits 1 grep 'no node' <<< "$(cat err)""#;
    check(&Shell::new(Account::Rootless), script);
}

#[host_test(Root)]
fn a_queue_of_commands_is_explained_in_their_terms() {
    let script = r#"
        cpu=$(grep Cpus_allowed_list /proc/self/status | grep -o '[0-9]*$')
        taskset -c $cpu piecework submit --name d --host --cpus 1 -- sh -c "$gate" 2> notes
        for name in z y x w; do
            piecework submit --name $name --host --cpus 1 -- true 2>> notes
        done
        grep -c 'cpus is not enforced' notes | equals 1
        eventually 'piecework why z | grep "waits for 1 cpu to become free"'
        piecework why z | grep -x 'Try: piecework queue'
        piecework queue | awk '$2 ~ /^[w-z]$/ {print $2}' | xargs | equals 'z y x w'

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
    shell.check("exits 1 piecework server --stop; grep 'not a personal one' err");
    server.stop();
    let script = r#"
        exits 2 piecework submit --host -- true
        grep 'no server is running' err
        export PIECEWORK_DATA_DIR=$PWD/fresh
        exits 2 env KUBECONFIG=missing piecework submit --host -- true
        echo 'listen = "127.0.0.1:1"' > server.toml
        exits 2 env PIECEWORK_CONFIG=server.toml piecework submit --host -- true
        test ! -e fresh/server.json
        exits 1 piecework server --start --listen 127.0.0.1:1
        grep -e '--listen cannot be used' err

        piecework server --start
        piecework server --stop
        echo 'history-max-age = "soon"' > server.toml
        exits 2 env PIECEWORK_CONFIG=server.toml piecework submit --host -- true
        grep "server.toml:1: invalid value 'soon'" err"#;
    check(&shell, script);
}
