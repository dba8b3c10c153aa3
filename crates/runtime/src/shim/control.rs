//! What an agent and the shim of an executed program say to each other, over one stream socket.
//!
//! In: messages and file descriptors. Out: the same on the other side: a request, then what became of it, one line each.
//! Never: a descriptor that stays open in a program executed later (all are close-on-exec).

use std::{
    io::{self, IoSlice, IoSliceMut, Read, Write},
    mem::MaybeUninit,
    os::{
        fd::{AsFd, OwnedFd, RawFd},
        unix::net::UnixStream,
    },
};

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use rustix::{
    io::Errno,
    net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, recvmsg},
};
use serde::{Deserialize, Serialize};

use crate::ExecSpec;

/// Longest request or line, in bytes: arguments of one program.
pub const MAX_MESSAGE_BYTES: usize = 4 << 20;
/// Descriptors that come with one byte.
const MAX_DESCRIPTORS: usize = 3;

/// What became of an executed program.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// It runs.
    Started,
    /// The container does not run (any more).
    NoContainer,
    /// It cannot be executed: why.
    Refused(String),
    /// 0-255; 128+n when killed by signal n.
    Exited(i32),
}

/// The request as bytes: its length, then JSON.
pub fn encode(request: &ExecSpec) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(request).map_err(io::Error::other)?;
    if json.len() > MAX_MESSAGE_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the command is too long"));
    }
    Ok([&(json.len() as u32).to_be_bytes(), json.as_slice()].concat())
}

/// Reads a request. Blocks.
pub fn read_request(mut socket: &UnixStream) -> io::Result<ExecSpec> {
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    let mut json = vec![0; (u32::from_be_bytes(length) as usize).min(MAX_MESSAGE_BYTES)];
    socket.read_exact(&mut json)?;
    serde_json::from_slice(&json).map_err(io::Error::other)
}

/// Writes one line.
pub fn say(mut socket: &UnixStream, reply: &Reply) -> io::Result<()> {
    let mut line = serde_json::to_vec(reply).map_err(io::Error::other)?;
    line.push(b'\n');
    socket.write_all(&line)
}

/// Sends descriptors with one byte that is a line feed, an empty line.
pub fn send_descriptors(socket: RawFd, descriptors: &[RawFd]) -> io::Result<()> {
    let all = [ControlMessage::ScmRights(descriptors)];
    let rights = if descriptors.is_empty() { &[] } else { &all[..] };
    let sent = sendmsg::<()>(socket, &[IoSlice::new(b"\n")], rights, MsgFlags::MSG_NOSIGNAL, None)?;
    if sent == 1 { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
}

/// Reads bytes with the descriptors that come with them.
pub fn receive(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let message = recvmsg(socket, &mut [IoSliceMut::new(buffer)], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
    if message.flags.contains(ReturnFlags::CTRUNC) {
        return Err(Errno::NOBUFS.into());
    }
    let mut descriptors = Vec::new();
    for control in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = control {
            descriptors.extend(received);
        }
    }
    Ok((message.bytes, descriptors))
}

/// Reads the byte with which descriptors come. Blocks.
pub fn receive_descriptors(socket: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    let mut byte = [0];
    match receive(socket, &mut byte)? {
        (1, descriptors) => Ok(descriptors),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
