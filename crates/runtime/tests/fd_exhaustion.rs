//! An agent that runs out of file descriptors. (A program of its own: that leaves none to other tests.)
//!
//! In: a container that runs, and few descriptors or none. Out: errors, and the container as it was.
//! Never: relies on time.
#![allow(clippy::unwrap_used)]

mod support;

use std::fs::File;

use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
use piecework_harness::{host_test, main};
use piecework_runtime::{ContainerState, Runtime};
use support::Node;

#[host_test(Root)]
async fn a_container_that_cannot_be_looked_at_is_not_lost() {
    let node = Node::new("descriptors");
    node.sandbox("p", true).await;
    let spec = node.container("p", "long", &["sleep", "1000"]);
    node.runtime.start_container(&spec).await.unwrap();
    setrlimit(RLIMIT_NOFILE, 256, getrlimit(RLIMIT_NOFILE).unwrap().1).unwrap();
    let mut taken: Vec<File> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    let sandboxes = loop {
        match node.runtime.list().await {
            Ok(sandboxes) => break sandboxes,
            Err(error) => assert!(taken.pop().is_some(), "{error}"),
        }
    };
    drop(taken);
    let state = sandboxes[0].containers[&spec.id].state.clone();
    node.finish(&["p"]).await;
    assert!(matches!(state, ContainerState::Running { .. }), "{state:?}");
}
