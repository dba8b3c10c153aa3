//! Tests the agent under file descriptor exhaustion.

use std::fs::File;

use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
use piecework_harness::host_test;
use piecework_runtime::{ContainerState, Runtime};

use crate::support::TestNode;

#[host_test(Root)]
async fn fd_exhaustion_does_not_lose_containers() {
    let node = TestNode::new("descriptors");
    node.create_sandbox("p", true).await;
    let spec = node.container("p", "long", &["sleep", "1000"]);
    node.runtime.start_container(&spec).await.unwrap();
    let (soft, hard) = getrlimit(RLIMIT_NOFILE).unwrap();
    setrlimit(RLIMIT_NOFILE, 256, hard).unwrap();
    let mut open_files: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    let sandboxes = loop {
        match node.runtime.list().await {
            Ok(sandboxes) => break sandboxes,
            Err(error) => assert!(open_files.pop().is_some(), "{error}"),
        }
    };
    drop(open_files);
    setrlimit(RLIMIT_NOFILE, soft, hard).unwrap();
    let state = sandboxes[0].containers[&spec.id].state.clone();
    node.finish(&["p"]).await;
    assert!(matches!(state, ContainerState::Running { .. }), "{state:?}");
}
