//! A blocking netlink socket that exchanges requests and responses with the kernel.

use std::{io, os::fd::OwnedFd};

use netlink_packet_core::{
    DecodeError, ErrorBuffer, NLA_HEADER_SIZE, NLM_F_ACK, NLM_F_REQUEST, NLMSG_ALIGNTO, NLMSG_DONE,
    NLMSG_ERROR, NetlinkBuffer, NetlinkHeader, NetlinkMessage, NetlinkPayload, NetlinkSerializable,
    NlasIterator,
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
        request: impl NetlinkSerializable,
        flags: u16,
    ) -> io::Result<Vec<Vec<u8>>> {
        self.sequence += 1;
        let mut message =
            NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::InnerMessage(request));
        message.header.flags = flags | NLM_F_REQUEST | NLM_F_ACK;
        message.header.sequence_number = self.sequence;
        message.finalize();
        let mut bytes = vec![0; message.buffer_len()];
        message.serialize(&mut bytes);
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
                let message = NetlinkBuffer::new_checked(rest).map_err(to_io_error)?;
                rest = rest
                    .get((message.length() as usize).next_multiple_of(NLMSG_ALIGNTO.into())..)
                    .unwrap_or_default();
                if message.sequence_number() != self.sequence {
                    continue;
                }
                match message.message_type() {
                    NLMSG_DONE => return Ok(responses),
                    NLMSG_ERROR => {
                        let code = ErrorBuffer::new_checked(message.payload())
                            .map_err(to_io_error)?
                            .code();
                        return code.map_or(Ok(responses), |code| {
                            Err(io::Error::from_raw_os_error(-code.get()))
                        });
                    }
                    _ => responses.push(message.payload().to_vec()),
                }
            }
        }
    }
}

/// Returns the value of the first attribute of type `kind`, without decoding any other.
pub fn find_attribute(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    let attribute = NlasIterator::new(attributes)
        .map_while(Result::ok)
        .find(|attribute| attribute.kind() == kind)?;
    let length = usize::from(attribute.length());
    attribute.into_inner().get(NLA_HEADER_SIZE..length)
}

/// Converts a decoding error to `InvalidData`.
pub fn to_io_error(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
