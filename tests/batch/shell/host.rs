//! Privileges, privacy, limits and devices of `--host`.

use piecework_fixture::{Kubectl, newest_kubectl};
use piecework_harness::host_test;
use serde_json::json;

use super::{Account, Shell};

#[host_test(Root)]
fn needs_no_namespaces_or_capabilities() {
    for account in [Account::WithoutUserNamespaces, Account::WithoutCapabilities] {
        let shell = Shell::new(account);
        shell.check(
            r#"
        touch 1
        exits 1 piecework run --name a --host --array 1-2 --batch 2 -- mv {} ..
        touch 2
        exits 0 piecework rerun a --failed
        ls ../1 ../2
        "#,
        );
        let mut server = shell.start_server(account, &["--allow-host-processes"]);
        shell.check("piecework run --attach --host -- touch served; ls served");
        server.stop();
    }
}

#[host_test(Root)]
fn missing_program_is_rejected_before_any_item() {
    Shell::new(Account::Root).check(
        r#"
        touch plain; echo '#!/no/python' > stale; chmod +x stale
        for program in no-such-program ./missing ./plain ./stale /tmp 'ls | wc'; do
            exits 2 piecework run --host --array 1-40 -- "$program"
            grep -F "cannot run \"$program\"" err
        done
        exits 2 piecework run --host -e PATH=/nowhere -- ls
        exits 2 piecework run --host --workdir /no/such/directory -- ls
        [ ! -e ../data/history ]
        echo true | piecework run --host --each-line - -- {}
        "#,
    );
}

#[host_test(Root)]
fn inherited_variables_are_not_recorded() {
    let shell = Shell::new(Account::Root);
    let script = r#"
        export TOKEN=marker-of-a-secret
        exits 1 piecework run $WHERE --name a --host -- sh -c 'echo $TOKEN > seen; exit 1'
        grep $TOKEN seen
        piecework run --dry-run --host -- true > record
        piecework rerun a --dry-run >> record
        piecework history a -o json >> record
        piecework history a --manifest >> record
        [ -z "$WHERE" ] || piecework get jobs,pods -o yaml >> record
        exits 1 grep -r -e $TOKEN -e 'kind: Secret' record ../data/history
        TOKEN=changed exits 1 piecework rerun a
        grep changed seen
        "#;
    shell.check(&format!("WHERE=; {script} exits 1 grep -r $TOKEN ../data"));
    let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(&format!("WHERE=--attach; {script}"));
    shell.check("eventually 'piecework get secrets > list && ! grep -e -env- list'");
    server.stop();
}

#[host_test(Root)]
fn rerun_takes_the_umask_of_its_caller() {
    Shell::new(Account::Root).check(
        "(umask 022; piecework run --name a --host --shell -- umask) | equals 0022
        (umask 077; piecework rerun a) | equals 0077",
    );
}

#[host_test(Root)]
fn rerun_warns_about_another_program() {
    Shell::new(Account::Root).check(
        r#"
        cp /bin/false true
        PATH=$PWD:$PATH exits 1 piecework run --name a --host -- true
        exits 0 piecework rerun a
        grep "the earlier Job ran $PWD/true" err
        "#,
    );
}

#[host_test(Root)]
fn servers_run_commands_as_their_caller() {
    for (account, flags) in
        [(Account::Root, &["--allow-host-processes"][..]), (Account::Rootless, &[])]
    {
        let shell = Shell::new(Account::Rootless);
        let mut server = shell.start_server(account, flags);
        shell.check_as(Account::Root, "install -m 644 ../data/kubeconfig ../config");
        shell.check(
            r#"
        export KUBECONFIG=~/config SEED=7; unset PIECEWORK_DATA_DIR; umask 027
        show='id -u; id -G; umask; pwd; echo $SEED; stat -c %u / > /dev/stdout'
        for batch in '' '--array 1 --batch 2'; do
            piecework run --attach --host $batch -- sh -c "$show" | diff - <(sh -c "$show")
            piecework run --attach --host $batch -- ls /proc/self/fd | xargs | equals "0 1 2 3"
        done
        piecework submit --name idle --host -- sleep 999
        "#,
        );
        let k = Kubectl::new(&newest_kubectl(), &server, "default");
        k.wait("jsonpath={.status.ready}=1", "job/idle");
        server.kill();
        let mut server = shell.start_server(account, flags);
        let k = Kubectl::new(&newest_kubectl(), &server, "default");
        assert_eq!(
            k.ok(&["exec", "job/idle", "--", "sh", "-c", "id -u; echo $SEED"]),
            "65534\n7\n"
        );
        server.stop();
    }
}

#[host_test(Root)]
fn root_server_and_pod_security_refuse_host_processes() {
    let shell = Shell::new(Account::Root);
    let mut server = shell.start_server(Account::Root, &["--allow-host-image"]);
    let k = Kubectl::new(&newest_kubectl(), &server, "guarded");
    k.ok(&["label", "namespace", "guarded", "pod-security.kubernetes.io/enforce=baseline"]);
    shell.check(
        r#"
        piecework submit --dry-run --name a --host -- touch ran > job.yaml
        piecework apply -f job.yaml
        eventually 'piecework why a | grep -e --allow-host-processes'
        piecework apply -n guarded -f job.yaml
        eventually 'piecework why -n guarded a | grep PodSecurity'
        [ ! -e ran ]
        sed 's/hostPID: true/hostAliases: [{ip: 10.0.0.1}]/; s/name: a$/name: b/' job.yaml \
            > bad.yaml
        exits 2 piecework submit bad.yaml
        grep hostPID err; grep hostAliases err
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn limits_are_enforced_or_named_once() {
    Shell::new(Account::Root).check(
        r#"
        for batch in '--batch off' '--batch 3'; do
            exits 1 piecework run --name a --host --array 1,300 -j1 --memory 100Mi $batch \
                -- dd if=/dev/zero of=/dev/null bs={}M count=1
            piecework history a > attempts
            grep '^1 .*Completed' attempts; grep '^300 .*OOMKilled' attempts
        done
        "#,
    );
    Shell::new(Account::Rootless).check(
        r#"
        exits 0 piecework run --host --array 1-3 --cpus 1 --memory 100Mi -- true
        [ $(grep -c 'not enforced' err) = 1 ]
        grep -e '--memory is checked by sampling' err
        "#,
    );
}

#[host_test(Root, Program("perl"))]
fn memory_is_sampled_without_a_cgroup() {
    Shell::new(Account::Rootless).check(
        r#"
        hold='vec($x, ($ARGV[0] << 20), 8) = 1; sleep 60 if $ARGV[0] > 1'
        for batch in '--batch off' '--batch 3'; do
            exits 1 piecework run --name a --host --each size=0,200,1 -j1 --memory 100Mi $batch \
                -- perl -e "$hold"
            grep 'OOMKilled.*sampled' err
            piecework history a > attempts
            grep '^0 .*Completed' attempts; grep '^1 .*OOMKilled' attempts
            grep '^2 .*Completed' attempts
        done
        # Forked workers share their pages, so the raised limit is enough. They pause for samples.
        exits 0 piecework run --name b --host --memory 100Mi --max-memory 200Mi -- perl -e '
            vec($x, 130 << 20, 8) = 1; fork; fork; sleep 3; 1 while wait > 0'
        piecework history b | grep -c OOMKilled | equals 1
        "#,
    );
}

#[host_test(Root)]
fn files_in_memory_do_not_count_against_later_items() {
    Shell::new(Account::Root).check(
        r#"
        mkdir shm
        unshare --mount sh -ec 'mount -t tmpfs none shm
            piecework run --host --array 1-5 -j1 --batch 5 --memory 100Mi -- \
                dd if=/dev/zero of=shm/{} bs=1M count=40 status=none
            ls shm' | xargs | equals '1 2 3 4 5'
        "#,
    );
}

#[host_test(Root)]
fn max_fails_overshoots_by_at_most_the_running_items() {
    Shell::new(Account::Root).check(
        r#"
        exits 1 piecework run --host --array 1-900 -j3 --max-fails 5 --shell -- \
            '[ {} -le 3 ] || { touch failed.{}; exit 1; }'
        ls failed.* | wc -l | grep -x '[5-7]'
        exits 1 piecework run --host --array 1-200 -j1 --retries 1 --max-fails 1 --shell -- \
            'echo {} >> attempts; exit 1'
        xargs < attempts | equals '1 1'
        "#,
    );
}

#[host_test(Root)]
fn options_keep_the_batches_of_host_items() {
    Shell::new(Account::Root).check(
        r#"
        mkdir project
        piecework run --host --array 1-40 -j1 --max-fails 1 --memory 256Mi --line-buffer \
            --upload project -- sh -c 'test ! -e used && touch used && echo $PPID' > runners
        wc -l < runners | equals 40
        sort -u runners | wc -l | grep -x '1\?[0-9]'
        exits 2 piecework run --host --array 1-2 --set job:spec.template.spec.subdomain=a -- true
        grep 'add --batch off' err
        "#,
    );
}

#[host_test(Root)]
fn line_buffer_prints_the_running_item_of_a_batch() {
    Shell::new(Account::Root).check(
        r#"
        mkfifo finish
        piecework run --host --array 1-3 -j1 --batch 3 --line-buffer --shell -- \
            'echo began {}; [ {} != 2 ] || cat finish' > lines &
        eventually grep "'began 2'" lines
        echo seen > finish
        wait $!
        xargs < lines | equals 'began 1 began 2 seen began 3'
        "#,
    );
}

#[host_test(Root, KernelFile("/dev/kmsg"), KernelFile("/dev/fuse"))]
fn only_allocated_devices_are_usable() {
    let shell = Shell::new(Account::Rootless);
    let devices = [("0", "/dev/fuse"), ("1", "/dev/kmsg")].map(
        |(name, path)| json!({"name": name, "containerEdits": {"deviceNodes": [{"path": path}]}}),
    );
    let spec = json!({"cdiVersion": "0.6.0", "kind": "nvidia.com/gpu", "devices": devices});
    std::fs::write(shell.path("gpu.json"), spec.to_string()).unwrap();
    shell.check(
        r#"
        piecework run --host --cdi-spec-dir ../.. --gpus 1 --array 0-1 -j2 --timeout 1m -- sh -c \
            'touch gpu$CUDA_VISIBLE_DEVICES; until ls gpu0 gpu1; do sleep 0.05; done'
        rm -r ../data
        "#,
    );
    let mut server =
        shell.start_server(Account::Root, &["--allow-host-processes", "--cdi-spec-dir=../.."]);
    shell.check_as(
        Account::Root,
        r#"
        probe='for d in fuse kmsg; do (: < /dev/$d) && echo open; done
            echo "[$CUDA_VISIBLE_DEVICES]"'
        piecework run --attach --host -- sh -c "$probe" | xargs | equals '[]'
        piecework run --attach --host --gpus 1 -- sh -c "$probe" | xargs | equals 'open [0]'
        piecework run --attach --host --gpus 2 -- sh -c "$probe" | xargs | grep -F 'open open [0,1]'
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn thread_counts_follow_the_cpus_unless_they_are_set() {
    Shell::new(Account::Root).check(
        r#"
        show=(-- sh -c 'echo $OMP_NUM_THREADS,$MKL_NUM_THREADS,$GOMAXPROCS')
        piecework run --name a --host "${show[@]}" | equals ,,
        piecework rerun a --cpus 0.5 | equals 1,1,1
        [ $(nproc) = 1 ] || piecework rerun a-rerun-1 --cpus 1.2 | equals 2,2,2
        piecework run --host --cpus 1 -e OMP_NUM_THREADS=5 "${show[@]}" | equals 5,,1
        GOMAXPROCS=7 piecework run --host --cpus 1 "${show[@]}" | equals 1,1,7

        policy=PRTE_MCA_hwloc_default_binding_policy
        exits 1 piecework run --host -- printenv $policy
        piecework run --host --cpus 1 -- printenv $policy | equals none
        env $policy=core piecework run --host --cpus 1 -- printenv $policy | equals core
        "#,
    );
}

#[host_test(Root)]
fn run_without_history_hides_the_earlier_job_of_its_name() {
    Shell::new(Account::Root).check(
        r#"
        piecework run --name a --host -- true
        exits 1 piecework run --no-history --name a --host -- false
        exits 2 piecework wait a
        "#,
    );
}

#[host_test(Root)]
fn long_items_of_default_batches_run_at_once_and_have_live_logs() {
    let shell = Shell::new(Account::Root);
    let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(
        r#"
        piecework submit --name a --host --array 0-19 -j2 --cpus 0 -- \
            sh -c 'echo began {}; exec sleep 90'
        piecework get job a -o yaml | grep 'piecework.dev/batch: auto'
        eventually 'piecework logs job/a --index 0 | grep "began 0"'
        eventually 'piecework logs job/a --index 1 | grep "began 1"'
        piecework delete job a --cascade=foreground
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn another_directory_at_the_same_path_leaves_a_servers_processes_alone() {
    let shell = Shell::new(Account::Root);
    let mut server = shell.start_server(Account::Root, &["--allow-host-processes"]);
    shell.check(
        r#"
        mkfifo finish
        piecework submit --name first --host -- sh -c 'touch started; cat finish'
        eventually test -e started
        mkdir -p empty copy/runtime
        cp ../data/runtime/identity.json copy/runtime
        cp ../data/piecework-data-dir copy
        for other in empty copy; do
            unshare --mount sh -ec 'mount --bind $0 ../data
                exec piecework server --listen 127.0.0.1:0' $other >$other.log 2>&1 &
            eventually grep ^ready $other.log
            kill $!
            wait $!
        done
        timeout 60 tee finish
        piecework wait job/first
        "#,
    );
    server.stop();
}

#[host_test(Root)]
fn a_limit_on_file_sizes_is_enough_or_is_named() {
    let script = r#"
        (ulimit -f 100; exits 2 piecework run --host -- echo hi)
        grep 'ulimit -f' err
        (ulimit -f 16000; piecework run --host -- echo hi) | equals hi"#;
    Shell::new(Account::Root).check(script);
}
