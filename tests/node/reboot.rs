//! Graceful node shutdown and the boot after it, with real containers on a simulated host.
//! `scripts/virtual-machine reboot` runs the same cases under systemd with a real reboot.

use std::{
    fs,
    net::TcpListener,
    path::Path,
    process::{Child, Command, Stdio},
};

use libtest_mimic::Trial;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use piecework_fixture::{
    Kubectl, Server,
    containerd::Containerd,
    host::{boot, piecework},
    import_busybox, newest_kubectl,
    objects::{list_job_pods, terminated_state},
    repository, text,
};
use piecework_harness::{Requirement, guard};

const ADDRESS: &str = "127.0.0.1:6443";
/// `machine-shutdown` needs four seconds. `init-after-reboot` ignores SIGTERM and uses the whole
/// period.
const GRACE_PERIOD_FLAG: &str = "--shutdown-grace-period=12s";
const CASES: [&str; 3] = ["shutdown-success", "machine-shutdown", "init-after-reboot"];
const HANDLES_SIGTERM: &str = "grep -q '^SigCgt:.*[4-7c-f]...$' /proc/1/status";

pub fn list_trials() -> Vec<Trial> {
    let trial = |name: &str, test: fn(&Path)| {
        let run = move || {
            test(tempfile::Builder::new().prefix("piecework-test-").tempdir().unwrap().path());
            Ok(())
        };
        guard(Trial::test(format!("node::reboot::{name}"), run), &[Requirement::Root])
    };
    vec![
        trial("server", server),
        trial("server_with_containerd", server_with_containerd),
        trial("agent", agent),
        trial("agent_with_unresponsive_server", agent_with_unresponsive_server),
        trial("agent_restarted_without_server", agent_restarted_without_server),
        trial("smoke::power_loss", power_loss),
        trial("stopped_container_ends_pods", stopped_container_ends_pods),
        trial("killed_container_starts_nothing_twice", killed_container_starts_nothing_twice),
    ]
}

fn server(directory: &Path) {
    import_busybox(&directory.join("server"));
    boot(directory, || {
        let (mut server, k) = start_server(directory, &[GRACE_PERIOD_FLAG]);
        start_cases(&k, &CASES, |_, manifest| manifest);
        server.terminate();
        assert!(!server.log().contains("This host still runs"));
    });
    boot(directory, || {
        let (_server, k) = start_server(directory, &[]);
        check_cases(&k);
    });
}

fn server_with_containerd(directory: &Path) {
    let runtime = format!("--runtime=cri=unix://{}", directory.join("socket").display());
    boot(directory, || {
        let containerd = Containerd::start(directory);
        let (mut server, k) = start_server(directory, &[GRACE_PERIOD_FLAG, &runtime]);
        start_cases(&k, &CASES, |_, manifest| manifest.replace("busybox", "busybox:test"));
        server.terminate();
        assert_eq!(containerd.ctr(&["tasks", "list", "--quiet"]), "");
    });
    boot(directory, || {
        let _containerd = Containerd::start_after_reboot(directory);
        let (_server, k) = start_server(directory, &[&runtime]);
        check_cases(&k);
    });
}

fn agent(directory: &Path) {
    boot(directory, || {
        let (mut server, k, agent) = start_cases_on_agent(directory);
        agent.send_sigterm();
        k.wait(
            r#"jsonpath={.status.conditions[?(@.type=="Ready")].message}=node is shutting down"#,
            "node/worker",
        );
        k.apply(
            "apiVersion: v1\nkind: Pod\nmetadata: {name: late}\n\
             spec: {nodeName: worker, restartPolicy: Never, containers: [{name: main, image: \
             busybox, imagePullPolicy: Never, command: ['true']}]}",
        );
        agent.wait();
        // The results are reported before the host goes down.
        k.wait("condition=complete", "job/shutdown-success");
        check_disrupted_pod(&k);
        assert_eq!(k.jsonpath(&["pod", "late"], "{.status.phase}{.status.startTime}"), "Pending");
        server.kill();
    });
    boot_with_agent(directory, |k| {
        check_cases(k);
        k.wait("jsonpath={.status.phase}=Succeeded", "pod/late");
    });
}

fn agent_with_unresponsive_server(directory: &Path) {
    boot(directory, || {
        let (mut server, _, agent) = start_cases_on_agent(directory);
        server.kill();
        // Requests hang rather than fail.
        let _listener = TcpListener::bind(ADDRESS).unwrap();
        agent.send_sigterm();
        agent.wait();
    });
    boot_with_agent(directory, check_cases);
}

/// This agent has never seen the Pod specs, but must still keep the exit codes.
fn agent_restarted_without_server(directory: &Path) {
    boot(directory, || {
        let (mut server, _, mut agent) = start_cases_on_agent(directory);
        agent.0.kill().unwrap();
        agent.0.wait().unwrap();
        server.kill();
        let listener = TcpListener::bind(ADDRESS).unwrap();
        let agent = Agent::start(directory);
        // By its first request it has installed its signal handlers.
        let _connection = listener.accept().unwrap();
        agent.send_sigterm();
        agent.wait();
    });
    boot_with_agent(directory, |k| {
        check_success(k);
        check_init_rerun(k);
        k.wait("condition=complete", "job/machine-shutdown");
        check_disrupted_pod(k);
    });
}

fn power_loss(directory: &Path) {
    import_busybox(&directory.join("server"));
    boot(directory, || {
        let (mut server, k) = start_server(directory, &[]);
        start_cases(&k, &["init-after-reboot"], |_, manifest| manifest);
        server.kill();
    });
    boot(directory, || {
        let (_server, k) = start_server(directory, &[]);
        check_init_rerun(&k);
    });
}

/// Like [`boot`] for a container, which has no systemd and keeps the kernel's boot ID.
fn start_container(directory: &Path, work: impl FnOnce() + Send) {
    boot(directory, || {
        let script = "umount /proc/sys/kernel/random/boot_id && rm /run/bin/systemctl";
        assert!(Command::new("sh").args(["-c", script]).status().unwrap().success());
        work();
    });
}

fn stopped_container_ends_pods(directory: &Path) {
    import_busybox(&directory.join("server"));
    start_container(directory, || {
        let (mut server, k) = start_server(directory, &[GRACE_PERIOD_FLAG, "--shutdown-on-exit"]);
        start_cases(&k, &CASES, |_, manifest| manifest);
        server.terminate();
    });
    start_container(directory, || {
        let (_server, k) = start_server(directory, &[]);
        check_cases(&k);
    });
}

fn killed_container_starts_nothing_twice(directory: &Path) {
    import_busybox(&directory.join("server"));
    start_container(directory, || {
        let (mut server, k) = start_server(directory, &[]);
        k.ok(&["run", "once", "--image=busybox", "--restart=Never", "--", "sleep", "3600"]);
        k.wait("condition=Ready", "pod/once");
        server.kill();
    });
    // As if the kill had come before the agent's report, only the runtime knows of the start.
    start_container(directory, || {
        let (mut server, k) = start_server(directory, &["--no-agent"]);
        let patch = r#"[{"op": "replace", "path": "/status", "value": {"phase": "Pending"}}]"#;
        k.ok(&["patch", "pod/once", "--subresource=status", "--type=json", "--patch", patch]);
        server.terminate();
    });
    start_container(directory, || {
        let (_server, k) = start_server(directory, &[]);
        k.wait("jsonpath={.status.phase}=Failed", "pod/once");
    });
}

fn start_server(directory: &Path, arguments: &[&str]) -> (Server, Kubectl) {
    let server = Server::launch(piecework("server"), &directory.join("server"), ADDRESS, arguments);
    let k = Kubectl::new(&newest_kubectl(), &server, "default");
    (server, k)
}

struct Agent(Child);

impl Agent {
    fn start(directory: &Path) -> Self {
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(directory.join("agent.log"))
            .unwrap();
        let mut command = piecework("agent");
        command.args([
            &format!("--server=https://{ADDRESS}"),
            "--node-name=worker",
            GRACE_PERIOD_FLAG,
        ]);
        command
            .arg("--token-file")
            .arg(directory.join("token"))
            .arg("--data-dir")
            .arg(directory.join("agent"));
        Agent(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap())
    }

    fn send_sigterm(&self) {
        kill(Pid::from_raw(self.0.id() as i32), Signal::SIGTERM).unwrap();
    }

    fn wait(mut self) {
        let status = self.0.wait().unwrap();
        assert!(status.success(), "the agent exited with {status}");
    }
}

fn start_cases_on_agent(directory: &Path) -> (Server, Kubectl, Agent) {
    import_busybox(&directory.join("agent"));
    let (server, k) = start_server(directory, &["--no-agent"]);
    let token =
        piecework("token").args(["create", "--data-dir"]).arg(&server.data).output().unwrap();
    assert!(token.status.success(), "{}", text(&token));
    fs::write(directory.join("token"), token.stdout).unwrap();
    let agent = Agent::start(directory);
    // Claims are provisioned only on a server's own node.
    start_cases(&k, &CASES, |name, manifest| {
        let volume =
            format!("hostPath: {{path: {:?}, type: DirectoryOrCreate}}", directory.join(name));
        manifest.replace(&format!("persistentVolumeClaim: {{claimName: {name}}}"), &volume)
    });
    (server, k, agent)
}

fn boot_with_agent(directory: &Path, check: fn(&Kubectl)) {
    boot(directory, || {
        let (mut server, k) = start_server(directory, &["--no-agent"]);
        let agent = Agent::start(directory);
        check(&k);
        agent.send_sigterm();
        agent.wait();
        server.terminate();
    });
}

/// Applies the manifests, edited by `adapt`, and waits until their scripts are ready for SIGTERM.
fn start_cases(k: &Kubectl, names: &[&str], adapt: impl Fn(&str, String) -> String) {
    for name in names {
        k.apply(&adapt(
            name,
            fs::read_to_string(repository().join(format!("tests/cases/{name}.yaml"))).unwrap(),
        ));
    }
    for (name, container, ready) in [
        ("shutdown-success", "main", HANDLES_SIGTERM),
        ("machine-shutdown", "proxy", HANDLES_SIGTERM),
        ("machine-shutdown", "main", "test -s /scratch/trace"),
        ("init-after-reboot", "main", "test -e /scratch/began"),
    ] {
        if names.contains(&name) {
            let job = format!("job/{name}");
            k.wait("jsonpath={.status.ready}=1", &job);
            k.ok(&[
                "exec",
                &job,
                "-c",
                container,
                "--",
                "sh",
                "-c",
                &format!("until {ready}; do usleep 20000; done"),
            ]);
        }
    }
}

fn check_cases(k: &Kubectl) {
    // First, because it also waits for the agent, which serves the logs.
    check_init_rerun(k);
    check_success(k);
    k.wait("condition=complete", "job/machine-shutdown");
    assert_eq!(
        k.jsonpath(&["job", "machine-shutdown"], "{.status.succeeded}/{.status.failed}"),
        "1/"
    );
    check_disrupted_pod(k);
    let replacement = &list_job_pods(k, "machine-shutdown")[1];
    let trace = k.ok(&["logs", replacement["metadata"]["name"].as_str().unwrap(), "-c", "main"]);
    assert_eq!(trace, "began\npre-stop\nmain-saved\nsidecar-ended\n");
}

fn check_success(k: &Kubectl) {
    k.wait("condition=complete", "job/shutdown-success");
    assert_eq!(
        k.jsonpath(&["job", "shutdown-success"], "{.status.succeeded}/{.status.failed}"),
        "1/"
    );
    assert_eq!(list_job_pods(k, "shutdown-success").len(), 1);
    assert_eq!(k.ok(&["logs", "job/shutdown-success"]), "first-time\n");
}

fn check_disrupted_pod(k: &Kubectl) {
    let pod = &list_job_pods(k, "machine-shutdown")[0];
    let status = &pod["status"];
    assert!(
        status["phase"] == "Failed"
            && status["reason"] == "Terminated"
            && terminated_state(pod)["exitCode"] == 75,
        "{status:#}"
    );
    let target = status["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .find(|condition| condition["type"] == "DisruptionTarget");
    assert!(
        target.is_some_and(
            |target| target["status"] == "True" && target["reason"] == "TerminationByKubelet"
        ),
        "{status:#}"
    );
}

fn check_init_rerun(k: &Kubectl) {
    k.wait("condition=complete", "job/init-after-reboot");
    assert_eq!(k.ok(&["logs", "job/init-after-reboot", "-c", "main"]), "prepared\n");
    assert_eq!(
        k.jsonpath(&["pods", "-l", "job-name=init-after-reboot"], "{..restartCount}"),
        "1 1"
    );
}
