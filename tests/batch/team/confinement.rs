//! A member's Pods have the permissions of the member's account, and no others.

use std::{fs, os::unix::fs::MetadataExt, process::Command};

use piecework_fixture::{Server, binary_path, text};
use piecework_harness::{host_test, smoke_test};
use serde_json::{Value, json};

use super::{Login, Team, run_checked};

/// Runs `script` as root in [`Team::path`].
fn prepare(team: &Team, script: &str) {
    run_checked(Command::new("sh").args(["-ec", script]).current_dir(team.path()));
}

/// Creates a Pod with the host's `path` as the volume `host`, and the emptyDir `scratch`.
fn create_pod(login: &Login, name: &str, path: Value, mut container: Value) {
    (container["name"], container["image"]) = (json!("main"), json!("busybox"));
    container["resources"] = json!({"requests": {"cpu": "10m", "memory": "32Mi"}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 0,
        "securityContext": {"fsGroup": 100_000},
        "containers": [container],
        "volumes": [{"name": "host", "hostPath": path}, {"name": "scratch", "emptyDir": {}}],
    }});
    login.ok(&format!("kubectl create -f - <<'END'\n{pod}\nEND"));
}

#[track_caller]
fn assert_fails(login: &Login, script: &str, message: &str) {
    let output = login.output(script);
    let printed = text(&output);
    assert!(!output.status.success() && printed.contains(message), "{script}: {printed}");
}

#[host_test(Root)]
fn any_container_user_is_the_member_in_host_paths() {
    let team = Team::start(&[]);
    prepare(&team, "install -d -m 770 -g lab lab; touch home/bob/marker");
    team.alice.ok("piecework kubeconfig");
    for user in [0, 1000, 70_000] {
        let container = json!({
            "command": ["sh", "-c", "touch init; sleep 100"],
            "workingDir": format!("/host/home/alice/{user}"),
            "securityContext": {"runAsUser": user},
            "volumeMounts": [
                {"name": "host", "mountPath": "/host"},
                {"name": "scratch", "mountPath": "/scratch"},
            ],
        });
        create_pod(&team.alice, &format!("u{user}"), json!({"path": team.path()}), container);
        let printed = team.alice.ok(&format!(
            "kubectl wait --for=condition=Ready pod/u{user} >&2 || kubectl describe pod >&2
            kubectl exec u{user} -- sh -ec 'id -u; touch /host/lab/{user} /scratch/file
                until [ -e init ]; do sleep 0.05; done
                ls /host/home/bob || ls /host/data || touch /host/file || echo denied'"
        ));
        assert_eq!(printed, format!("{user}\ndenied\n"));
        for path in [format!("home/alice/{user}/init"), format!("lab/{user}")] {
            let file = fs::metadata(team.path().join(path)).unwrap();
            assert_eq!((file.uid(), file.gid()), (team.alice.uid, team.alice.uid));
        }
    }
    let owners = [&team.alice, &team.bob].map(|login| {
        let map = login.ok("piecework run --attach --image busybox -- \
            sh -ec 'chown 7:7 /bin; cat /proc/self/uid_map'");
        map.split_whitespace().nth(1).unwrap().parse::<u32>().unwrap()
    });
    assert!(owners[0] != owners[1] && owners.iter().all(|uid| *uid > 1 << 31), "{owners:?}");
    team.alice.ok("mkdir raw out; tar cf raw.tar raw
        piecework run --attach --image busybox --here -- tar xf raw.tar -C out
        test -O out/raw; rmdir out/raw
        piecework run --attach --image busybox --mount $PWD:/w -- tar xf /w/raw.tar -C /w/out
        test -O out/raw");
}

#[host_test(Root)]
fn host_paths_are_resolved_with_the_members_permissions() {
    let team = Team::start(&[]);
    team.bob.ok("mkdir -m 777 open; touch open/marker");
    team.alice.ok("piecework kubeconfig; ln -s ../bob/open link");
    let top = team.path();
    let open = team.bob.home.join("open");
    let mount = json!({"name": "host", "mountPath": "/host"});
    let whole = json!({"volumeMounts": [mount]});
    let part = json!({"name": "host", "mountPath": "/host", "subPath": "home/bob/open"});
    let nested = json!({"name": "scratch", "mountPath": "/host/home/bob/open/new"});
    let cases = [
        ("parent", json!({"path": open}), whole.clone()),
        ("link", json!({"path": team.alice.home.join("link")}), whole.clone()),
        ("magic", json!({"path": "/proc/self/root/etc"}), whole.clone()),
        ("directory", json!({"path": top.join("new"), "type": "DirectoryOrCreate"}), whole.clone()),
        ("file", json!({"path": top.join("new"), "type": "FileOrCreate"}), whole),
        ("part", json!({"path": top}), json!({"volumeMounts": [part]})),
        ("nested", json!({"path": top}), json!({"volumeMounts": [mount, nested]})),
        (
            "message",
            json!({"path": top}),
            json!({"volumeMounts": [mount], "terminationMessagePath": "/host/new"}),
        ),
        (
            "workdir",
            json!({"path": top}),
            json!({
                "volumeMounts": [mount],
                "workingDir": "/host/new",
                "securityContext": {"readOnlyRootFilesystem": true},
            }),
        ),
    ];
    for (name, path, mut container) in cases {
        container["command"] = json!(["true"]);
        create_pod(&team.alice, name, path, container);
        team.alice.ok(&format!(
            "for try in $(seq 100); do
                kubectl describe pod {name} | grep -Ei 'permission denied|cannot access' && exit
                sleep 0.1
            done
            kubectl describe pod {name}; false"
        ));
    }
    assert!(!top.join("new").exists() && !open.join("new").exists());
    let bob = team.bob.home.display();
    let command = format!("piecework run --attach --image busybox --mount {bob}:/bob -- true");
    assert_fails(&team.alice, &command, "alice cannot access");
}

#[smoke_test(Root)]
fn host_process_has_the_accounts_ids_and_runs_batches() {
    let team = Team::start(&[]);
    let show = "grep -E '^(Uid|Gid|Groups|Cap(Inh|Prm|Eff|Amb))' /proc/self/status";
    let run = "piecework run --attach";
    assert_eq!(team.alice.ok(&format!("{run} --host -- {show}")), team.alice.ok(show));
    for place in ["--host", "--image busybox"] {
        let batch = format!("{run} {place} --array 0-1 --batch 2 --keep-order -- echo {{}}");
        assert_eq!(team.alice.ok(&batch), "0\n1\n");
    }
}

#[host_test(Root)]
fn only_the_allocated_device_opens_and_hooks_miss_host_paths() {
    let devices = tempfile::tempdir().unwrap();
    let path = devices.path().to_str().unwrap();
    let create = "chmod 755 .; mknod -m 660 gpu0 c 10 229; mknod -m 666 gpu1 c 10 237";
    run_checked(Command::new("sh").args(["-ec", create]).current_dir(path));
    let list = ["0", "1"].map(|name| {
        let node =
            json!({"path": format!("/dev/gpu{name}"), "hostPath": format!("{path}/gpu{name}")});
        json!({"name": name, "containerEdits": {"deviceNodes": [node]}})
    });
    let script = r#"cd "$(grep -o '/[^"]*/mounted' config.json)"
        mkdir -p mnt; touch hooked mnt/hooked"#;
    let hook =
        json!({"hookName": "createContainer", "path": "/bin/sh", "args": ["sh", "-ec", script]});
    let spec = json!({
        "cdiVersion": "0.6.0",
        "kind": "nvidia.com/gpu",
        "devices": list,
        "containerEdits": {"hooks": [hook]},
    });
    fs::write(devices.path().join("gpu.json"), spec.to_string()).unwrap();
    let team = Team::start(&["--cdi-spec-dir", path]);
    for login in [&team.bob, &team.eve] {
        let error = login.fails("CUDA_VISIBLE_DEVICES=1 piecework run --host --gpus 1 -- true");
        assert!(error.contains("server allocates nvidia.com/gpu=1"), "{error}");
    }
    let container = format!("--image busybox --mount {path}:/mnt");
    for (options, expected) in [
        ("--host".to_owned(), 0),
        ("--host --gpus 1".to_owned(), 1),
        ("--host --gpus 2".to_owned(), 2),
        (format!("{container} --gpus 1"), 1),
    ] {
        let printed = team.alice.ok(&format!(
            "piecework run --attach {options} -- sh -c \
                'for gpu in {path}/gpu? /dev/gpu? /mnt/gpu?; do (: < $gpu) && echo open; done; :'"
        ));
        assert_eq!(printed.matches("open").count(), expected, "{options}");
    }
    team.alice.ok(&format!("piecework run --attach {container} --gpus 1 -- test -e /hooked"));
    assert!(!devices.path().join("hooked").exists());
    let kept = team.alice.ok(&format!(
        "mkfifo pid finish
        piecework run --attach --host --gpus 2 -- sh -c 'echo $$ > pid; cat finish' &
        exec 7< /proc/$(cat pid)/root{path}/gpu0
        true > finish; wait $!
        stat -L -c %u:%a /proc/self/fd/7"
    ));
    assert_eq!(kept, "0:0\n");
}

#[host_test(Root)]
fn node_refuses_an_account_that_it_does_not_have() {
    // With --team, admission would refuse first, because it sees the same accounts as the node.
    let mut server = Server::start();
    for (namespace, account, message) in
        [("unknown", "mallory:42009", "no such account"), ("other", "nobody:42010", "UID 65534")]
    {
        let script = format!(
            "echo '{}' | $0 apply -f -
            timeout 60 $0 run --attach -n {namespace} --image busybox -- true",
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {
                "name": namespace,
                "annotations": {"piecework.dev/account": account},
            }})
        );
        let output = Command::new("sh")
            .args(["-ec", &script])
            .arg(binary_path())
            .env("KUBECONFIG", server.kubeconfig())
            .output()
            .unwrap();
        let printed = text(&output);
        assert!(output.status.code() == Some(1) && printed.contains(message), "{printed}");
    }
    server.stop();
}

#[host_test(Root)]
fn members_have_private_working_directories() {
    let team = Team::start(&[]);
    team.alice.ok(r#"mkdir project; cd project; echo text > input; chmod 600 input
        run='piecework run --attach --upload . --collect out'
        for mode in --host '--image busybox'; do
            $run $mode -- sh -ec 'cp "$(pwd -P)/input" out; echo more >> input'
            cmp input out; rm out
            if $run $mode -- ln -s /etc/shadow out; then exit 1; fi
        done
        $run --host -- sh -c 'stat -c %U:%a .. > out'
        grep -x alice:700 out"#);
}

#[host_test(Root)]
fn killed_item_is_read_with_the_members_permissions() {
    let team = Team::start(&[]);
    team.alice.ok(r#"mkdir -p project/r
        timeout 60 piecework run --attach --name a --host --memory 64Mi --upload project \
            --collect 'r/*' --array 0-0 -- sh -c 'echo text | tee r/open r/closed; chmod 0 r/closed
                dd if=/dev/zero of=/dev/null bs=200M count=1' || true
        piecework results a --dir saved || true
        [ "$(find saved -path '*/r/*' -printf %f)" = open ]"#);
}

#[host_test(Root)]
fn a_driver_needs_a_mapping_and_grants_only_the_members_permissions() {
    let shared = tempfile::tempdir_in("/dev/shm").unwrap();
    let path = shared.path().display();
    let team = Team::start(&["--volume-driver", &format!("mapped={path}/{{bucket}}")]);
    prepare(&team, &format!("chmod 755 {path}; mkdir -m 1777 {path}/lab; ln -s / {path}/link"));
    team.bob.ok(&format!("umask 077; echo hidden > {path}/lab/bob"));
    let create = |driver: &str, bucket: &str| {
        let source = json!({"driver": driver, "volumeAttributes": {"bucket": bucket}});
        let pod = json!({
            "restartPolicy": "Never",
            "volumes": [{"name": "data", "csi": source}],
            "containers": [{
                "name": "main",
                "image": "busybox",
                "command": ["sh", "-c", "cat /data/bob || touch /data/denied"],
                "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            }],
        });
        let job = json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": bucket},
            "spec": {"activeDeadlineSeconds": 60, "backoffLimit": 0, "template": {"spec": pod}},
        });
        team.alice.ok(&format!("kubectl create -f - 2>&1 <<'END'\n{job}\nEND"))
    };
    team.alice.ok("piecework kubeconfig");
    assert!(!create("mapped", "lab").contains("--volume-driver"));
    team.alice.ok(&format!("piecework wait lab && test -O {path}/lab/denied"));
    create("mapped", "link");
    team.alice.ok("piecework wait link || kubectl describe pods | grep 'escapes its volume'");
    assert!(create("other", "other").contains("--volume-driver other=DIR"));
    team.alice.ok("for try in $(seq 100); do
            piecework why other | grep 'no driver other' && exit
            sleep 0.1
        done
        piecework why other; false");
}
