//! User namespaces, NFS, huge pages and runtime handlers. Successful NFS mounts and huge page
//! allocations are in the `volumes` scenario of `scripts/virtual-machine`.

use std::{fs, os::unix::fs::MetadataExt};

use piecework_fixture::{Kubectl, Server, import_busybox, newest_kubectl};
use piecework_harness::host_test;
use serde_json::{Value, json};

/// Builds a Pod that idles, with the given additions to its spec and its container.
fn build_pod(name: &str, mut spec: Value, mut container: Value) -> String {
    container["name"] = json!("main");
    container["image"] = json!("busybox");
    container["imagePullPolicy"] = json!("Never");
    container["command"] = json!(["sh", "-c", "echo started > /dev/stdout && exec sleep 3600"]);
    spec["containers"] = json!([container]);
    spec["terminationGracePeriodSeconds"] = json!(1);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string()
}

fn start_pod(k: &Kubectl, name: &str, spec: Value, container: Value) {
    k.apply(&build_pod(name, spec, container));
    let selector = format!("--field-selector=metadata.name={name}");
    let state = k
        .watch_until(&["pods", &selector], "{.status.containerStatuses}", |state| {
            state.contains("running") || state.contains("terminated")
        })
        .unwrap();
    assert!(!state.contains("terminated"), "{state}");
}

/// Runs `script` and returns its output with normalized whitespace.
fn exec(k: &Kubectl, pod: &str, script: &str) -> String {
    k.ok(&["exec", pod, "--", "sh", "-ec", script]).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn wait_for_event(k: &Kubectl, reason: &str, message: &str) {
    let found = k.watch_until(&["events"], "{.reason} {.message}", |line| {
        line.starts_with(reason) && line.contains(message)
    });
    assert!(found.is_some(), "{}", k.ok(&["get", "events"]));
}

#[host_test(Root)]
fn user_namespace_keeps_file_ownership_and_owns_its_network() {
    let host = tempfile::tempdir().unwrap();
    let server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "users");
    k.ok(&["create", "secret", "generic", "key", "--from-literal=key=hidden"]);
    let spec = json!({
        "hostUsers": false,
        "securityContext": {"sysctls": [{"name": "kernel.shm_rmid_forced", "value": "1"}]},
        "volumes": [
            {"name": "host", "hostPath": {"path": host.path()}},
            {"name": "disk", "emptyDir": {}},
            {"name": "memory", "emptyDir": {"medium": "Memory"}},
            {"name": "key", "secret": {"secretName": "key", "defaultMode": 0o400}},
        ],
    });
    let container = json!({
        "securityContext": {"capabilities": {"add": ["SYS_ADMIN", "NET_ADMIN"]}},
        "volumeMounts": [
            {"name": "host", "mountPath": "/host"},
            {"name": "disk", "mountPath": "/new/disk", "subPath": "part"},
            {"name": "memory", "mountPath": "/new/disk/memory"},
            {"name": "key", "mountPath": "/key"},
        ],
    });
    start_pod(&k, "root", spec, container);
    let paths = "/ /bin /etc/hosts /dev /dev/shm /new /new/disk /new/disk/memory /host";
    let owners = exec(&k, "root", &format!("touch {paths}; stat -c %u:%g {paths} | uniq"));
    assert_eq!(owners, "0:0");
    assert_eq!(exec(&k, "root", "cat /proc/sys/kernel/shm_rmid_forced /key/key"), "1 hidden");
    exec(&k, "root", "touch /host/file /bin/file; chown 7:8 /host/file /bin/file");
    let file = fs::metadata(host.path().join("file")).unwrap();
    assert_eq!((file.uid(), file.gid()), (7, 8));
    exec(&k, "root", "mount -t tmpfs none /new; hostname other; ip link set lo mtu 9000");

    let spec = json!({
        "hostUsers": false,
        "restartPolicy": "Never",
        "shareProcessNamespace": true,
        "securityContext": {"runAsUser": 1000, "fsGroup": 2000},
        "volumes": [{"name": "disk", "emptyDir": {}}],
    });
    let container = json!({"tty": true, "volumeMounts": [{"name": "disk", "mountPath": "/disk"}]});
    start_pod(&k, "user", spec, container);
    assert_eq!(exec(&k, "user", "echo served > /disk/f; stat -c %u:%g /disk/f"), "1000:2000");
    exec(&k, "user", "httpd -p 80 -h /disk >/dev/null 2>&1");
    let address = k.jsonpath(&["pod", "user"], "{.status.podIP}");
    assert_eq!(exec(&k, "root", &format!("wget -qO- http://{address}/f")), "served");
}

#[host_test(Root)]
fn id_ranges_stay_distinct_across_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    import_busybox(&data);
    let mut server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "before");
    start_pod(&k, "pod", json!({"hostUsers": false}), json!({}));
    let script = "cat /proc/1/uid_map /proc/self/uid_map /proc/self/gid_map | uniq";
    let before = exec(&k, "pod", script);
    assert!(
        matches!(before.split(' ').collect::<Vec<_>>()[..], ["0", host, "65536"] if host != "0"),
        "{before}"
    );

    server.kill();
    let server = Server::start_in(&data, &[]);
    let k = Kubectl::new(&newest_kubectl(), &server, "after");
    start_pod(&k, "pod", json!({"hostUsers": false}), json!({}));
    assert_ne!(exec(&k, "pod", script), before);
    k.ok(&["config", "set-context", "--current", "--namespace=before"]);
    assert_eq!(exec(&k, "pod", script), before);
}

#[host_test(Root)]
fn unavailable_features_are_named_and_block_no_other_pod() {
    let server = Server::start();
    let k = Kubectl::new(&newest_kubectl(), &server, "features");
    for handler in ["runsc", "crun"] {
        k.apply(&format!(
            "apiVersion: node.k8s.io/v1\nkind: RuntimeClass\nmetadata: {{name: {handler}}}\n\
             handler: {handler}\n"
        ));
    }
    k.apply(&build_pod("sandboxed", json!({"runtimeClassName": "runsc"}), json!({})));
    let volumes =
        json!({"volumes": [{"name": "v", "nfs": {"server": "127.0.0.1", "path": "/no"}}]});
    k.apply(&build_pod(
        "nfs",
        volumes,
        json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}),
    ));
    let pages = json!({"resources": {"limits": {"hugepages-2Mi": "100Ti", "memory": "64Mi"}}});
    k.apply(&build_pod("pages", json!({}), pages.clone()));
    start_pod(&k, "ordinary", json!({"runtimeClassName": "crun"}), json!({}));
    let node = k.jsonpath(&["pod", "ordinary"], "{.spec.nodeName}");
    k.apply(&build_pod("bound", json!({"nodeName": node}), pages));

    wait_for_event(&k, "FailedCreatePodSandBox", "no handler \"runsc\"");
    wait_for_event(&k, "FailedMount", "127.0.0.1:/no");
    wait_for_event(&k, "FailedScheduling", "Insufficient hugepages-2Mi");
    k.wait("jsonpath={.status.reason}=OutOfhugepages-2Mi", "pod/bound");
}
