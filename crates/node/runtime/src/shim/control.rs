//! The protocol between the agent and an exec shim, over a Unix stream socket.
//!
//! The agent sends the stdio fds and a request, and the shim replies with JSON lines. All received
//! fds are close-on-exec.

use std::{
    io::{self, IoSlice, IoSliceMut, Read, Write},
    mem::MaybeUninit,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use rustix::{
    io::{Errno, retry_on_intr},
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
        SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
    },
};
use serde::{Deserialize, Serialize};

use crate::ExecSpec;

/// Maximum size of a request or reply.
pub const MAX_MESSAGE_BYTES: usize = 4 << 20;
/// Maximum fds per message.
const MAX_DESCRIPTORS: usize = 4;

/// The status of an exec.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecReply {
    /// The process is running.
    Started,
    /// The container is not running.
    NoContainer,
    /// The process could not be started, for the given reason.
    Refused(String),
    /// 0-255; 128+n when killed by signal n.
    Exited(i32),
}

/// Encodes a request as a big-endian length followed by JSON.
///
/// # Errors
///
/// Fails if it exceeds `MAX_MESSAGE_BYTES`.
pub fn encode(request: &ExecSpec) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(request).map_err(io::Error::other)?;
    if json.len() > MAX_MESSAGE_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the command is too long"));
    }
    Ok([&(json.len() as u32).to_be_bytes(), json.as_slice()].concat())
}

/// Reads a request. Blocking.
///
/// # Errors
///
/// Fails on I/O errors or invalid JSON.
pub fn read_request(mut socket: &UnixStream) -> io::Result<ExecSpec> {
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    let mut json = vec![0; (u32::from_be_bytes(length) as usize).min(MAX_MESSAGE_BYTES)];
    socket.read_exact(&mut json)?;
    serde_json::from_slice(&json).map_err(io::Error::other)
}

/// Writes a reply as one line.
pub fn write_reply(mut socket: &UnixStream, reply: &ExecReply) -> io::Result<()> {
    let mut line = serde_json::to_vec(reply).map_err(io::Error::other)?;
    line.push(b'\n');
    socket.write_all(&line)
}

/// Sends fds attached to an empty line.
pub fn send_descriptors(socket: impl AsFd, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    send(socket, b"\n", descriptors)
}

/// Sends `bytes` as one message with the fds attached.
///
/// # Errors
///
/// Fails if there are too many fds or the message is not sent in full.
pub fn send(socket: impl AsFd, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() && !ancillary.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(Errno::NOBUFS.into());
    }
    let sent = retry_on_intr(|| {
        sendmsg(&socket, &[IoSlice::new(bytes)], &mut ancillary, SendFlags::NOSIGNAL)
    })?;
    if sent == bytes.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
}

/// Reads bytes and any attached fds.
///
/// # Errors
///
/// Fails if `recvmsg` fails or the fds were truncated.
pub fn receive(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let message =
        recvmsg(socket, &mut [IoSliceMut::new(buffer)], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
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

/// Receives the fds from [`send_descriptors`]. Blocking.
///
/// # Errors
///
/// Fails on I/O errors or EOF.
pub fn receive_descriptors(socket: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    let mut byte = [0];
    match receive(socket, &mut byte)? {
        (1, descriptors) => Ok(descriptors),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
