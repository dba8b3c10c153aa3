//! Signing in, credentials, and the end of access.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use piecework_fixture::{binary_path, eventually, text};
use piecework_harness::{host_test, smoke_test};

use super::{Login, Team, launch_server, run_checked};

/// The exit code of `timeout`.
const TIMED_OUT: i32 = 124;

/// Starts `script` and waits for its first line of output.
fn start_stream(login: &Login, script: &str) -> Child {
    let mut child = login.command(script).stdout(Stdio::piped()).spawn().unwrap();
    let read = BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut String::new());
    assert_ne!(read.unwrap(), 0, "{script} printed nothing");
    child
}

#[track_caller]
fn assert_refused(login: &Login, script: &str, reason: &str) {
    let error = login.fails(script);
    assert!(error.contains(reason), "{script}: {error}");
}

#[smoke_test(Root)]
fn members_get_a_namespace_and_private_credentials() {
    let team = Team::start(&["--no-agent"]);
    let Team { alice, bob, eve, .. } = &team;
    assert_eq!(alice.ok("piecework kubeconfig > laptop; stat -c %a laptop"), "600\n");
    alice.ok("{ echo start; piecework kubeconfig; } > log; ! grep token log");
    let merged = bob.ok("kubectl config set-context work >&2; kubectl config use-context work >&2
        stat -c %a $(piecework kubeconfig)
        kubectl config current-context; kubectl config get-contexts -o name | wc -l");
    assert_eq!(merged, "600\nwork\n2\n");
    assert_refused(bob, "piecework get secrets -n alice", "belongs to alice");
    assert_refused(eve, "piecework kubeconfig", "only the Unix group lab");
    eve.ok(
        "piecework get jobs 2> notes; piecework server --stop; grep 'only the Unix group' notes",
    );

    let allowed = alice.ok("export KUBECONFIG=laptop
        kubectl create rolebinding spark --clusterrole edit --serviceaccount alice:default >&2
        for target in roles 'pods --subresource=status' 'pods --subresource=binding' endpoints \
            'jobs --subresource=status' endpointslices resourcequotas limitranges namespaces; do
          if kubectl auth can-i -q patch $target; then echo $target; fi
        done");
    assert_eq!(allowed, "roles\n");
    let namesake = team.admin().fails(&["get", "secrets", "-n", "alice", "--as", "alice"]);
    assert!(namesake.contains("forbidden"), "{namesake}");

    alice.ok("piecework delete rolebinding piecework:owner --wait=false; piecework get jobs");
    assert_refused(alice, "piecework get jobs --kubeconfig laptop", "was revoked");

    alice.ok("piecework kubeconfig");
    let finalizer = r#"{"metadata": {"finalizers": ["a.io/b"]}}"#;
    team.admin().ok(&["patch", "rolebinding", "piecework:owner", "-n", "alice", "-p", finalizer]);
    alice.ok("kubectl delete rolebinding piecework:owner --wait=false");
    assert_refused(alice, "piecework get jobs --kubeconfig .kube/config", "was revoked");
    assert_refused(alice, "piecework kubeconfig", "remove its finalizers");
}

#[host_test(Root)]
fn leaving_the_group_ends_access() {
    let team = Team::start(&[]);
    let Team { alice, bob, .. } = &team;
    alice.ok("piecework kubeconfig; kubectl create token default > token
        kubectl create rolebinding bob --clusterrole view --user bob
        kubectl run shell --image busybox --image-pull-policy Never -- \
            sh -c 'trap exit TERM; sleep 600 & wait'
        kubectl wait --for condition=Ready --timeout 100s pod/shell
        kubectl --token $(cat token) get --raw /api");
    let streams = [
        start_stream(alice, "kubectl exec shell -- sh -c 'echo open; sleep 600'"),
        start_stream(alice, "kubectl get namespaces --watch"),
        start_stream(bob, "piecework kubeconfig >/dev/null; kubectl get pods -n alice --watch"),
    ];

    run_checked(Command::new("gpasswd").args(["--delete", "alice", "lab"]));
    for mut stream in streams {
        assert_ne!(stream.wait().unwrap().code(), Some(TIMED_OUT));
    }
    assert_refused(alice, "piecework kubeconfig", "only the Unix group lab");
    assert_refused(alice, "kubectl --token $(cat token) get --raw /api", "logged in");
    assert_refused(bob, "piecework get pods -n alice", "forbidden");
    let error = team.admin().fails(&["run", "late", "--image", "busybox", "-n", "alice"]);
    assert!(error.contains("not in the group lab"), "{error}");

    // A primary group counts too.
    run_checked(Command::new("usermod").args(["--gid", "lab", "alice"]));
    eventually(|| {
        let output = alice.output("kubectl exec shell -- true");
        output.status.success().then_some(()).ok_or_else(|| text(&output))
    });
}

#[host_test(Root)]
fn an_expired_account_is_no_member() {
    let team = Team::start(&["--no-agent"]);
    let Team { alice, bob, .. } = &team;
    alice.ok("piecework kubeconfig");
    let script = "usermod --expiredate 1 alice
        usermod --expiredate 2999-01-01 --lock --shell /usr/sbin/nologin bob
        usermod --groups lab eve
        sed -i /^eve:/d /etc/shadow";
    run_checked(Command::new("sh").args(["-ec", script]));
    alice.ok("while kubectl get jobs; do sleep 0.1; done");
    assert_refused(alice, "piecework kubeconfig", "expired");
    let error = team.admin().fails(&["run", "late", "--image", "busybox", "-n", "alice"]);
    assert!(error.contains("expired"), "{error}");
    bob.ok("piecework get jobs");
    team.eve.ok("piecework get jobs");
}

#[host_test(Root)]
fn commands_know_their_account_and_search_only_their_namespace() {
    let team = Team::start(&[]);
    let alice = &team.alice;
    let variables = alice.ok(r#"piecework kubeconfig >&2
        piecework submit --name bare --host --dry-run -- printenv HOME USER LOGNAME |
          kubectl create -f - >&2
        piecework wait bare >&2
        piecework logs job/bare"#);
    assert_eq!(variables, format!("{}\nalice\nalice\n", alice.home.display()));

    let create = "kubectl create service clusterip data --tcp 80";
    team.bob.ok(&format!("piecework kubeconfig; {create}"));
    let found = alice.ok(&format!(
        r#"{create} >&2
        piecework run --attach --image busybox -- sh -c '
          resolves() {{ ! nc -w 1 $1 1 2>&1 </dev/null | grep -q "bad address"; }}
          until resolves data && resolves data.bob.svc; do sleep 0.1; done
          grep ^search /etc/resolv.conf'"#
    ));
    assert!(found.starts_with("search alice.svc.cluster.local cluster.local"), "{found}");
}

#[host_test(Root)]
fn a_run_follows_the_server_to_another_port() {
    let mut team = Team::start(&[]);
    let script = "piecework run --attach --host -- \
                  sh -c 'echo started; until [ -e done ]; do sleep 0.1; done'";
    let mut run = start_stream(&team.alice, script);
    team.server.kill();
    let error = team.bob.fails("piecework get jobs");
    team.server = launch_server(team.path(), "127.0.0.1:0", &[]);
    team.alice.ok("touch done");
    assert!(run.wait().unwrap().success());
    assert!(error.contains("it is stopped"), "{error}");
}

#[host_test(Root)]
fn a_team_server_needs_root_a_group_and_a_free_socket() {
    let team = Team::start(&["--no-agent"]);
    assert_refused(&team.alice, "piecework server --team lab", "--team needs root");
    for (group, reason) in [("lba", "no Unix group lba"), ("lab", "another server is using it")] {
        let output = Command::new("timeout")
            .args(["60", binary_path(), "server", "--no-agent", "--team", group, "--data-dir"])
            .arg(team.path().join("second"))
            .env("PIECEWORK_TEAM_SOCKET", team.path().join("run/team.sock"))
            .output()
            .unwrap();
        assert!(text(&output).contains(reason), "{}", text(&output));
    }
}

#[host_test(Root)]
fn submit_warns_until_the_namespace_has_a_network_policy() {
    let team = Team::start(&["--no-agent", "--no-controllers"]);
    let admin = team.admin();
    admin.apply(
        "{apiVersion: v1, kind: Node, metadata: {name: old, annotations: \
         {piecework.dev/network-policy-unsupported: nft is missing}}}",
    );
    let submit = |name: &str| {
        team.alice.ok(&format!("piecework submit --name {name} --image busybox -- true 2>&1"))
    };
    assert!(submit("open").contains("other members' containers can connect"));
    admin.ok(&["delete", "node", "old"]);
    assert!(!submit("closed").contains("can connect"));
    admin.ok(&["get", "networkpolicy", "same-namespace", "-n", "alice"]);
}
