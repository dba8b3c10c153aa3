//! A blocking netlink socket that exchanges requests and responses with the kernel.

use std::{error::Error, io, os::fd::OwnedFd};

use netlink_packet_core::{
    Emitable, ErrorBuffer, NLM_F_ACK, NLM_F_REQUEST, NetlinkBuffer, NetlinkHeader, NetlinkMessage,
    NetlinkMessagePayload, NetlinkPayload, NlasIterator,
};
use rustix::{
    io::retry_on_intr,
    net::{
        AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send,
        socket_with,
    },
};

/// The kernel splits dumps into datagrams of at most this size.
const MAX_DATAGRAM_BYTES: usize = 32 * 1024;
/// `NLMSG_ALIGNTO` in linux/netlink.h.
const MESSAGE_ALIGNMENT: usize = 4;

/// A socket that stays in the network namespace in which it was opened.
pub struct NetlinkSocket {
    fd: OwnedFd,
    sequence: u32,
}

impl NetlinkSocket {
    /// Opens a socket in the calling thread's network namespace. `None` selects `NETLINK_ROUTE`.
    pub fn open(protocol: Option<Protocol>) -> io::Result<Self> {
        Ok(NetlinkSocket {
            fd: socket_with(
                AddressFamily::NETLINK,
                SocketType::RAW,
                SocketFlags::CLOEXEC,
                protocol,
            )?,
            sequence: 0,
        })
    }

    /// Sends a request and returns the unparsed payloads of its responses.
    pub fn request(
        &mut self,
        request: impl NetlinkMessagePayload,
        flags: u16,
    ) -> io::Result<Vec<Vec<u8>>> {
        self.sequence += 1;
        let header = NetlinkHeader::new(flags | NLM_F_REQUEST | NLM_F_ACK, self.sequence, 0);
        let mut bytes = Vec::new();
        NetlinkMessage::new(header, NetlinkPayload::InnerMessage(request))
            .emit(&mut bytes)
            .map_err(to_io_error)?;
        send(&self.fd, &bytes, SendFlags::empty())?;
        self.receive_responses()
    }

    /// Reads up to the acknowledgement or the end of the dump.
    fn receive_responses(&self) -> io::Result<Vec<Vec<u8>>> {
        let mut responses = Vec::new();
        let mut buffer = vec![0u8; MAX_DATAGRAM_BYTES];
        loop {
            let (length, _) =
                retry_on_intr(|| recv(&self.fd, &mut buffer[..], RecvFlags::empty()))?;
            let mut rest = &buffer[..length];
            while !rest.is_empty() {
                let message = NetlinkBuffer::new(rest).map_err(to_io_error)?;
                rest = rest
                    .get((message.length() as usize).next_multiple_of(MESSAGE_ALIGNMENT)..)
                    .unwrap_or_default();
                if message.sequence_number() != self.sequence {
                    continue;
                }
                match i32::from(message.message_type()) {
                    libc::NLMSG_DONE => return Ok(responses),
                    libc::NLMSG_ERROR => {
                        let error = ErrorBuffer::new(message.payload(), message.flags());
                        return match error.map_err(to_io_error)?.code() {
                            0 => Ok(responses),
                            code => Err(io::Error::from_raw_os_error(-code)),
                        };
                    }
                    _ => responses.push(message.payload().to_vec()),
                }
            }
        }
    }
}

/// Returns the value of the first attribute of type `kind`, without decoding any other.
pub fn find_attribute(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    NlasIterator::new(attributes)
        .ok()?
        .find(|attribute| attribute.kind_bare() == kind)
        .map(|attribute| attribute.value())
}

/// Converts an encoding or decoding error to `InvalidData`.
pub fn to_io_error(error: impl Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
