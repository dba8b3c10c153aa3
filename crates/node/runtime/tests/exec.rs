//! Tests `Runtime::exec` and `Runtime::dial` with real containers.

use piecework_harness::host_test;
use piecework_runtime::{Error, ExecSpec, Process, Runtime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::TestNode;

fn to_args(args: &[&str]) -> Vec<String> {
    args.iter().map(|arg| (*arg).to_owned()).collect()
}

async fn read_to_end(output: Option<piecework_runtime::Output>) -> String {
    let mut text = String::new();
    if let Some(mut output) = output {
        output.read_to_string(&mut text).await.unwrap();
    }
    text
}

/// Runs an exec and returns its exit code, stdout and stderr.
async fn run(node: &TestNode, id: &str, args: &[&str]) -> (i32, String, String) {
    let Process { stdout, stderr, exit, .. } = node
        .runtime
        .exec(id, &ExecSpec { args: to_args(args), ..ExecSpec::default() })
        .await
        .unwrap();
    let (out, err, code) = tokio::join!(read_to_end(stdout), read_to_end(stderr), exit);
    (code.unwrap(), out, err)
}

#[host_test(Root)]
async fn exec_has_the_containers_confinement() {
    let node = TestNode::new("exec");
    node.create_sandbox("p", true).await;
    let privileges_script = |process: &str| {
        format!(
            "grep -E '^(Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp:)' /proc/{process}/status; \
             cat /proc/{process}/cgroup"
        )
    };
    for (name, user, home) in [("root", "", "/root"), ("app", "app", "/home/app")] {
        let mut spec = node.container("p", name, &["sleep", "100000"]);
        spec.user = user.into();
        spec.working_dir = "/tmp".into();
        spec.env.push(("TOKEN".into(), "secret".into()));
        node.runtime.start_container(&spec).await.unwrap();
        let (_, container_output, _) =
            run(&node, &spec.id, &["sh", "-c", &privileges_script("1")]).await;
        let (code, exec_output, errors) =
            run(&node, &spec.id, &["sh", "-c", &privileges_script("self")]).await;
        assert_eq!(
            (code, exec_output.as_str(), errors.as_str()),
            (0, container_output.as_str(), ""),
            "{name}"
        );
        assert!(
            exec_output.contains("Seccomp:\t2") && exec_output.contains("NoNewPrivs:\t1"),
            "{name}: {exec_output}"
        );
        let (_, environment, _) =
            run(&node, &spec.id, &["sh", "-c", "pwd; echo $TOKEN; echo $HOME; umask"]).await;
        assert_eq!(environment, format!("/tmp\nsecret\n{home}\n0022\n"), "{name}");
        let (_, descriptors, _) = run(&node, &spec.id, &["sh", "-c", "ls /proc/$$/fd; true"]).await;
        assert_eq!(descriptors, "0\n1\n2\n", "{name}: nothing leaks");
    }
    let links = "for process in 1 self; do for kind in mnt pid net ipc uts cgroup; \
         do readlink /proc/$process/ns/$kind; done; done";
    let (_, links, _) = run(&node, "p-root-0", &["sh", "-c", links]).await;
    let links: Vec<&str> = links.lines().collect();
    assert_eq!(
        (links.len(), &links[..6]),
        (12, &links[6..]),
        "the namespaces are those of the container"
    );
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn exec_streams_exit_codes_and_errors() {
    let node = TestNode::new("exec-streams");
    node.create_sandbox("p", false).await;
    let spec = node.container("p", "main", &["sleep", "100000"]);
    node.runtime.start_container(&spec).await.unwrap();
    assert_eq!(
        run(&node, &spec.id, &["sh", "-c", "echo out; echo err >&2; exit 3"]).await,
        (3, "out\n".into(), "err\n".into())
    );
    assert_eq!(run(&node, &spec.id, &["sh", "-c", "kill -9 $$"]).await.0, 137);
    // A real-time signal.
    assert_eq!(run(&node, &spec.id, &["sh", "-c", "kill -35 $$"]).await.0, 163);
    let Process { stdin, stdout, exit, .. } = node
        .runtime
        .exec(&spec.id, &ExecSpec { args: to_args(&["cat"]), stdin: true, ..ExecSpec::default() })
        .await
        .unwrap();
    let mut stdin = stdin.unwrap();
    let sent = "0123456789".repeat(30_000);
    let write = async {
        stdin.write_all(sent.as_bytes()).await.unwrap();
        drop(stdin);
    };
    let ((), received, code) = tokio::join!(write, read_to_end(stdout), exit);
    assert_eq!((received == sent, code.unwrap()), (true, 0));
    let message = |error: Option<Error>| error.map(|error| error.to_string()).unwrap_or_default();
    let exec = async |args: &[&str]| {
        node.runtime
            .exec(&spec.id, &ExecSpec { args: to_args(args), ..ExecSpec::default() })
            .await
            .err()
    };
    assert_eq!(
        message(exec(&["nonesuch"]).await),
        "exec: \"nonesuch\": executable file not found in $PATH"
    );
    assert_eq!(
        message(exec(&["/etc/not-executable"]).await),
        "exec: \"/etc/not-executable\": permission denied"
    );
    node.runtime.signal_container(&spec.id, libc::SIGKILL).await.unwrap();
    node.runtime.wait_container(&spec.id).await.unwrap();
    assert!(matches!(exec(&["true"]).await, Some(Error::NotFound(_))));
    assert!(matches!(
        node.runtime.exec("nobody", &ExecSpec::default()).await,
        Err(Error::NotFound(_))
    ));
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn exec_dies_with_its_container() {
    let node = TestNode::new("exec-end");
    node.create_sandbox("p", false).await;
    let spec = node.container("p", "main", &["sleep", "100000"]);
    node.runtime.start_container(&spec).await.unwrap();
    let process = node
        .runtime
        .exec(&spec.id, &ExecSpec { args: to_args(&["sleep", "100000"]), ..ExecSpec::default() })
        .await
        .unwrap();
    node.runtime.signal_container(&spec.id, libc::SIGKILL).await.unwrap();
    assert_eq!(process.exit.await.unwrap(), 137);
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn kill_on_drop_kills_the_process_group() {
    let node = TestNode::new("exec-caller");
    node.create_sandbox("p", false).await;
    let spec = node.container("p", "main", &["sleep", "100000"]);
    node.runtime.start_container(&spec).await.unwrap();
    // The background child also holds the pipe, so EOF proves that both have exited.
    let script = to_args(&["sh", "-c", "sleep 100000 & sleep 100000"]);
    let request = ExecSpec { args: script, kill_on_drop: true, ..ExecSpec::default() };
    let Process { stdout, exit, .. } = node.runtime.exec(&spec.id, &request).await.unwrap();
    drop(exit);
    let mut output = Vec::new();
    stdout.unwrap().read_to_end(&mut output).await.unwrap();
    assert!(output.is_empty());
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn a_terminal_has_a_size_and_hangs_up() {
    let node = TestNode::new("exec-terminal");
    node.create_sandbox("p", false).await;
    let spec = node.container("p", "main", &["sleep", "100000"]);
    node.runtime.start_container(&spec).await.unwrap();
    let script = "tty; read line; stty size; trap 'echo hung up > /hangup' HUP; cat";
    let process = node
        .runtime
        .exec(
            &spec.id,
            &ExecSpec {
                args: to_args(&["sh", "-c", script]),
                stdin: true,
                tty: true,
                ..ExecSpec::default()
            },
        )
        .await
        .unwrap();
    let mut stdin = process.stdin.unwrap();
    let mut stdout = process.stdout.unwrap();
    assert!(process.stderr.is_none());
    let terminal = process.terminal.unwrap();
    terminal.resize(101, 37).unwrap();
    stdin.write_all(b"go\n").await.unwrap();
    let mut received = String::new();
    while !received.contains("37 101") {
        let mut buffer = [0; 1000];
        let count = stdout.read(&mut buffer).await.unwrap();
        assert!(count > 0, "{received}");
        received.push_str(&String::from_utf8_lossy(&buffer[..count]));
    }
    assert!(received.contains("/dev/pts/0"), "{received}");
    drop((stdin, stdout, terminal));
    // SIGHUP ends it; the exact code is the shell's.
    process.exit.await.unwrap();
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn dials_into_a_sandbox() {
    let node = TestNode::new("dial");
    node.create_sandbox("p", true).await;
    let spec = node.container("p", "main", &["nc", "-ll", "-p", "8080", "-e", "cat"]);
    node.runtime.start_container(&spec).await.unwrap();
    let (code, _, _) =
        run(&node, &spec.id, &["sh", "-c", "until nc 127.0.0.1 8080 < /dev/null; do :; done"])
            .await;
    assert_eq!(code, 0);
    let mut socket = node.runtime.dial("p", 8080).await.unwrap();
    socket.write_all(b"hello").await.unwrap();
    let mut response = [0; 5];
    socket.read_exact(&mut response).await.unwrap();
    assert_eq!(&response, b"hello");
    let message =
        node.runtime.dial("p", 9).await.err().map(|error| error.to_string()).unwrap_or_default();
    assert!(message.to_lowercase().contains("connection refused"), "{message}");
    assert!(matches!(node.runtime.dial("nobody", 80).await.err(), Some(Error::NotFound(_))));
    node.finish(&["p"]).await;
}
