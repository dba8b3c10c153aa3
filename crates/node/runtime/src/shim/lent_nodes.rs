//! Takes back the device nodes that were created for an account.
//!
//! From a login shell, the account could otherwise keep an `O_PATH` descriptor of a node, and
//! reopen it when the device belongs to another Pod.

use std::{
    fs::{self, Permissions},
    io,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::{
            fs::{PermissionsExt, chown},
            net::UnixStream,
        },
    },
};

use super::control;
use crate::{Error, error::Context as _, state::records::StartIntent};

/// The nodes that a shim's child has created. Dropping this closes them to everyone but root.
pub struct LentNodes {
    sender: UnixStream,
    /// The nodes' descriptors wait in its queue.
    receiver: UnixStream,
}

impl LentNodes {
    /// Returns `None` unless the container has an account and devices.
    pub(super) fn prepare(intent: &StartIntent) -> Result<Option<Self>, Error> {
        let create = || -> io::Result<Self> {
            let (sender, receiver) = UnixStream::pair()?;
            sender.set_nonblocking(true)?;
            receiver.set_nonblocking(true)?;
            Ok(LentNodes { sender, receiver })
        };
        let is_needed = intent.sandbox.spec.account.is_some() && !intent.spec.devices.is_empty();
        is_needed.then(create).transpose().context(|| "track the device nodes".into())
    }

    /// Adds a node. Runs in the child.
    pub(super) fn add(&self, node: &OwnedFd) -> io::Result<()> {
        control::send_descriptors(&self.sender, &[node.as_fd()])
    }
}

impl Drop for LentNodes {
    fn drop(&mut self) {
        let received = std::iter::from_fn(|| control::receive_descriptors(&self.receiver).ok());
        for node in received.flatten() {
            let path = format!("/proc/self/fd/{}", node.as_raw_fd());
            // In this order, because the owner could restore the mode.
            if let Err(error) = chown(&path, Some(0), Some(0))
                .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o000)))
            {
                super::log_line(format_args!("shim: take back a device node: {error}"));
            }
        }
    }
}
