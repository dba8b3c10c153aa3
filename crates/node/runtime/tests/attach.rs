//! Tests `Runtime::attach` with real containers.

use piecework_harness::host_test;
use piecework_runtime::{
    ContainerSpec, ContainerState, Error, Output, Process, Runtime, linux::LinuxRuntime,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{TestNode, options};

fn interactive_container(node: &TestNode, name: &str, script: &str) -> ContainerSpec {
    ContainerSpec { stdin: true, ..node.container("p", name, &["sh", "-c", script]) }
}

async fn read_to_end(output: Option<Output>) -> String {
    let mut text = String::new();
    if let Some(mut output) = output {
        output.read_to_string(&mut text).await.unwrap();
    }
    text
}

/// Reads until the output contains `expected`.
async fn read_until(output: &mut Output, expected: &str) -> String {
    let mut received = String::new();
    while !received.contains(expected) {
        let mut buffer = [0; 1000];
        let count = output.read(&mut buffer).await.unwrap();
        assert!(count > 0, "{received:?} instead of {expected:?}");
        received.push_str(&String::from_utf8_lossy(&buffer[..count]));
    }
    received
}

#[host_test(Root)]
async fn stdin_once_closes_input_and_output_is_complete() {
    let node = TestNode::new("attach");
    node.create_sandbox("p", false).await;
    let script = "cat; echo problem >&2; exit 3";
    let spec = ContainerSpec { stdin_once: true, ..interactive_container(&node, "once", script) };
    node.runtime.start_container(&spec).await.unwrap();
    // A client without stdin.
    let watcher = node.runtime.attach(&spec.id, false).await.unwrap();
    assert!(watcher.stdin.is_none() && watcher.terminal.is_none());
    let Process { stdin, stdout, stderr, exit, .. } =
        node.runtime.attach(&spec.id, true).await.unwrap();
    let mut stdin = stdin.unwrap();
    // Exceed all buffers, using long lines so that record prefixes do not trigger log rotation.
    let sent = format!("{}\n", "0123456789abcdef".repeat(64)).repeat(3_000);
    let write = async {
        stdin.write_all(sent.as_bytes()).await.unwrap();
        stdin.shutdown().await.unwrap();
    };
    let ((), out, err, code, copy) = tokio::join!(
        write,
        read_to_end(stdout),
        read_to_end(stderr),
        exit,
        read_to_end(watcher.stdout)
    );
    assert_eq!((out == sent, err.as_str(), code.unwrap()), (true, "problem\n", 0));
    assert!(copy == sent, "every client should receive all output");
    assert_eq!(node.runtime.wait_container(&spec.id).await.unwrap().exit_code, 3);
    let log = node.read_log(&spec);
    assert!(
        log.contains("problem\n") && log.replace("problem\n", "") == sent,
        "attaching should not affect the log"
    );
    assert!(matches!(node.runtime.attach(&spec.id, true).await, Err(Error::NotFound(_))));
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn detach_closes_stdin_only_with_stdin_once() {
    let node = TestNode::new("attach-leave");
    node.create_sandbox("p", false).await;
    let script = "while read line; do echo got $line; done; echo end of input";
    let once = ContainerSpec { stdin_once: true, ..interactive_container(&node, "once", script) };
    let persistent = interactive_container(&node, "stays", script);
    for spec in [&once, &persistent] {
        node.runtime.start_container(spec).await.unwrap();
        let mut first = node.runtime.attach(&spec.id, true).await.unwrap();
        first.stdin.as_mut().unwrap().write_all(b"one\n").await.unwrap();
        read_until(first.stdout.as_mut().unwrap(), "got one\n").await;
    }
    assert_eq!(node.runtime.wait_container(&once.id).await.unwrap().exit_code, 0);
    assert_eq!(node.read_log(&once), "got one\nend of input\n");
    let mut second = node.runtime.attach(&persistent.id, true).await.unwrap();
    second.stdin.as_mut().unwrap().write_all(b"two\n").await.unwrap();
    second.stdin.as_mut().unwrap().shutdown().await.unwrap();
    assert_eq!(
        read_until(second.stdout.as_mut().unwrap(), "got two\n").await,
        "got two\n",
        "earlier output should not be replayed"
    );
    node.runtime.signal_container(&persistent.id, libc::SIGKILL).await.unwrap();
    assert_eq!(second.exit.await.unwrap(), 0);
    assert_eq!(node.read_log(&persistent), "got one\ngot two\n");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn command_sees_eof_only_after_an_explicit_end() {
    let node = TestNode::new("attach-cut");
    node.create_sandbox("p", false).await;
    for (name, code) in [("whole", 0), ("cut", 137)] {
        let base = interactive_container(&node, name, "cat; echo end");
        let spec = ContainerSpec { stdin_once: true, is_command: true, ..base };
        node.runtime.start_container(&spec).await.unwrap();
        let mut client = node.runtime.attach(&spec.id, true).await.unwrap();
        client.stdin.as_mut().unwrap().write_all(b"one\n").await.unwrap();
        read_until(client.stdout.as_mut().unwrap(), "one\n").await;
        if name == "whole" {
            client.stdin.as_mut().unwrap().shutdown().await.unwrap();
        }
        drop(client);
        assert_eq!(node.runtime.wait_container(&spec.id).await.unwrap().exit_code, code);
    }
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn flushes_input_on_detach() {
    let node = TestNode::new("attach-rest");
    node.create_sandbox("p", false).await;
    let spec = ContainerSpec {
        stdin_once: true,
        ..interactive_container(&node, "main", "read line; echo $line; wc -c")
    };
    node.runtime.start_container(&spec).await.unwrap();
    let mut client = node.runtime.attach(&spec.id, true).await.unwrap();
    client.stdin.as_mut().unwrap().write_all(b"begun\n").await.unwrap();
    read_until(client.stdout.as_mut().unwrap(), "begun\n").await;
    // This is still buffered in the agent when the client detaches.
    client.stdin.as_mut().unwrap().write_all(&[b'x'; 60_000]).await.unwrap();
    drop(client);
    assert_eq!(node.runtime.wait_container(&spec.id).await.unwrap().exit_code, 0);
    assert_eq!(node.read_log(&spec), "begun\n60000\n");
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn terminal_keeps_its_size_across_agent_restart() {
    let node = TestNode::new("attach-terminal");
    node.create_sandbox("p", false).await;
    let script = "tty; echo $TERM; while read line; do echo \"<$line>\"; stty size; done";
    let spec = ContainerSpec {
        tty: true,
        stdin_once: true,
        user: "app".into(),
        ..interactive_container(&node, "main", script)
    };
    node.runtime.start_container(&spec).await.unwrap();
    let mut first = node.runtime.attach(&spec.id, true).await.unwrap();
    assert!(first.stderr.is_none());
    first.terminal.as_ref().unwrap().resize(101, 37).unwrap();
    first.stdin.as_mut().unwrap().write_all(b"one\n").await.unwrap();
    read_until(first.stdout.as_mut().unwrap(), "<one>\r\n37 101\r\n").await;
    // Simulate an agent restart, which drops all clients.
    drop(first);
    let root = node.root.clone();
    let restarted = LinuxRuntime::open(options(&root)).unwrap();
    let sandboxes = restarted.list().await.unwrap();
    assert!(matches!(sandboxes[0].containers[&spec.id].state, ContainerState::Running { .. }));
    let mut second = restarted.attach(&spec.id, true).await.unwrap();
    second.stdin.as_mut().unwrap().write_all(b"two\n\x04").await.unwrap();
    read_until(second.stdout.as_mut().unwrap(), "<two>\r\n37 101\r\n").await;
    // Ctrl-D ended the input.
    assert_eq!(second.exit.await.unwrap(), 0);
    assert_eq!(restarted.wait_container(&spec.id).await.unwrap().exit_code, 0);
    let log = node.read_log(&spec);
    for line in ["/dev/pts/0\n", "xterm\n", "<two>\n37 101\n"] {
        assert!(log.contains(line), "{log:?}");
    }
    node.finish(&["p"]).await;
}

#[host_test(Root)]
async fn stalled_client_does_not_block_others() {
    let node = TestNode::new("attach-slow");
    node.create_sandbox("p", false).await;
    // Less than the shim queues for one client, more than the sockets hold.
    let script = "read go; dd if=/dev/zero bs=1024 count=900 2>/dev/null; exit 7";
    let spec = interactive_container(&node, "main", script);
    node.runtime.start_container(&spec).await.unwrap();
    let idle = node.runtime.attach(&spec.id, false).await.unwrap();
    let mut active = node.runtime.attach(&spec.id, true).await.unwrap();
    active.stdin.as_mut().unwrap().write_all(b"go\n").await.unwrap();
    let mut output = Vec::new();
    active.stdout.as_mut().unwrap().read_to_end(&mut output).await.unwrap();
    assert_eq!(output.len(), 900 * 1024);
    assert_eq!(
        node.runtime.wait_container(&spec.id).await.unwrap().exit_code,
        7,
        "unread output should not delay the exit"
    );
    drop(idle);
    node.finish(&["p"]).await;
}
