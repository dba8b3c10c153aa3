//! What the agent sends to a spawner, and what it exchanges with a container's shim.
//!
//! The shim sends `RECORD_WRITTEN` and `FREE`. After `FREE`, the agent may send a NUL-terminated
//! container directory.

use std::{
    ffi::OsString,
    io::{BufRead, BufReader, Read},
    os::unix::ffi::OsStringExt,
    path::PathBuf,
};

/// Request tag, followed by a container directory. A further fd is the container's stdin.
pub const CONTAINER: u8 = b'c';
/// Request tag, followed by a running container's directory. The attached fd is the `shim::control`
/// socket.
pub const EXEC: u8 = b'x';
/// Request tag, followed by a sandbox directory, NUL and a cgroup path.
pub const PAUSE: u8 = b'p';
/// Request tag without arguments. See `pod_namespaces` for the attached socket.
pub const USER_NAMESPACE: u8 = b'u';
/// Request tag without arguments. The fds are the socket of `host_command`, then its three streams.
pub const HOST_COMMAND: u8 = b'h';
/// The option of a spawner for host processes. Its requests carry the container directory as the
/// second fd instead of as a path, which may not exist in its mount namespace.
pub const HOST: &str = "--host";
/// Like [`HOST`], and the processes get the descriptors that the spawner has inherited.
pub const HOST_WITH_DESCRIPTORS: &str = "--host-with-descriptors";
/// Maximum request size, enough for two paths.
pub const MAX_REQUEST_BYTES: usize = 8192;

/// The shim has written a record.
pub const RECORD_WRITTEN: u8 = b'\n';
/// The shim is done with its container.
pub const FREE: u8 = b'f';

/// Reads a shim's next container directory after `FREE`. `None` means that the shim should exit.
pub fn read_next_container(agent: impl Read) -> Option<PathBuf> {
    let mut request = Vec::new();
    BufReader::new(agent).read_until(0, &mut request).ok()?;
    (request.pop()? == 0).then(|| OsString::from_vec(request).into())
}
