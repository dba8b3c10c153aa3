//! The shim's side of `linux::user_namespace`: creates the namespaces of a Pod with its own users.

use std::{
    fs::File,
    io::{self, Write},
};

use nix::sched::{CloneFlags, unshare};

use super::user_namespace::become_root;
use crate::{
    SandboxSpec,
    host::{features::IDS_PER_POD, sysctls},
};

/// The shim's PID if a step succeeded, or the reason why it failed.
pub(crate) type Reply = Result<u32, String>;

/// Serves one request and returns its exit code.
pub fn serve(socket: &File) -> u8 {
    let reply = |result: io::Result<()>| -> io::Result<()> {
        let reply: Reply =
            result.as_ref().map(|()| std::process::id()).map_err(ToString::to_string);
        writeln!(&*socket, "{}", serde_json::to_string(&reply)?).and(result)
    };
    let set_sysctls = || -> io::Result<()> {
        let spec: SandboxSpec = serde_json::from_str(&io::read_to_string(socket)?)?;
        become_root()?;
        sysctls::set_defaults(IDS_PER_POD - 1);
        sysctls::set(&spec).map_err(io::Error::other)
    };
    let flags = CloneFlags::CLONE_NEWUSER
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS;
    let result = reply(unshare(flags).map_err(io::Error::from)).and_then(|()| reply(set_sysctls()));
    u8::from(result.is_err())
}
