//! CRI messages, generated from `proto/cri.proto` by `cargo xtask protos`.

#[allow(dead_code, clippy::all)]
#[rustfmt::skip]
mod generated;

use std::collections::BTreeMap;

pub use generated::*;

/// A protobuf `map<string, string>`, such as labels or annotations.
pub type StringMap = BTreeMap<String, String>;

// States are compared as integers because the generated getters map unrecognized values to the
// first variant, which would make them look ready or created.
pub const SANDBOX_READY: i32 = PodSandboxState::Ready as i32;
/// The container exists but has not been started.
pub const CONTAINER_CREATED: i32 = ContainerState::Created as i32;
/// The container is running.
pub const CONTAINER_RUNNING: i32 = ContainerState::Running as i32;
/// The runtime does not know the container's state.
pub const CONTAINER_UNKNOWN: i32 = ContainerState::Unknown as i32;
