//! The framing protocol between the node agent and a container's shim during attach.
//!
//! A frame is a kind byte, a four-byte big-endian length and the payload. Unknown kinds are skipped
//! for compatibility across versions.

/// Maximum payload size of a frame.
pub const MAX_FRAME_BYTES: usize = 64 * 1024;
const HEADER_BYTES: usize = 5;

/// The frame type. Discriminants are the wire values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// Sent first by the agent if the client will provide input.
    Input = b'I',
    /// From the agent: data for the process's stdin.
    Stdin = b'i',
    /// From the agent: this client sends no more input.
    StdinEnd = b'e',
    /// From the agent: columns and rows of the terminal, two bytes each.
    Size = b's',
    /// From the shim: data from the process's stdout.
    Stdout = b'1',
    /// From the shim: data from the process's stderr.
    Stderr = b'2',
    /// From the shim: the process exited and all output has been sent.
    Exited = b'E',
}

impl FrameKind {
    const ALL: [FrameKind; 7] = [
        FrameKind::Input,
        FrameKind::Stdin,
        FrameKind::StdinEnd,
        FrameKind::Size,
        FrameKind::Stdout,
        FrameKind::Stderr,
        FrameKind::Exited,
    ];

    fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// The peer announced a payload larger than [`MAX_FRAME_BYTES`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("attach frame of {0} bytes exceeds the size limit")]
pub struct FrameTooLong(usize);

/// Appends `payload` to `buffer`, split into frames. An empty payload produces no frame, except for
/// control kinds.
pub fn encode(buffer: &mut Vec<u8>, kind: FrameKind, payload: &[u8]) {
    let mut append = |part: &[u8]| {
        buffer.push(kind as u8);
        buffer.extend_from_slice(&(part.len() as u32).to_be_bytes());
        buffer.extend_from_slice(part);
    };
    match kind {
        FrameKind::Input | FrameKind::StdinEnd | FrameKind::Exited => append(&[]),
        FrameKind::Stdin | FrameKind::Size | FrameKind::Stdout | FrameKind::Stderr => {
            payload.chunks(MAX_FRAME_BYTES).for_each(append)
        }
    }
}

/// Removes and returns the first complete frame of a known kind, or `None` if more data is needed.
///
/// # Errors
///
/// Returns [`FrameTooLong`] if a frame exceeds [`MAX_FRAME_BYTES`].
pub fn decode(pending: &mut Vec<u8>) -> Result<Option<(FrameKind, Vec<u8>)>, FrameTooLong> {
    loop {
        let Some(header) = pending.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let [kind, a, b, c, d] = *header;
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(FrameTooLong(length));
        }
        if pending.len() < HEADER_BYTES + length {
            return Ok(None);
        }
        let frame: Vec<u8> = pending.drain(..HEADER_BYTES + length).collect();
        if let Some(kind) = FrameKind::from_byte(kind) {
            return Ok(Some((kind, frame[HEADER_BYTES..].to_vec())));
        }
    }
}

/// Encodes the payload of [`FrameKind::Size`].
pub fn encode_size(columns: u16, rows: u16) -> [u8; 4] {
    let ([a, b], [c, d]) = (columns.to_be_bytes(), rows.to_be_bytes());
    [a, b, c, d]
}

/// Decodes the payload of [`FrameKind::Size`] into `(columns, rows)`.
pub fn parse_size(payload: &[u8]) -> Option<(u16, u16)> {
    let [a, b, c, d] = *payload else { return None };
    Some((u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn decodes_frames_across_chunk_boundaries() {
        let long = vec![7; MAX_FRAME_BYTES + 1];
        let mut wire = Vec::new();
        encode(&mut wire, FrameKind::Input, &[]);
        encode(&mut wire, FrameKind::Stdin, b"abc");
        encode(&mut wire, FrameKind::Stdout, b"");
        wire.extend_from_slice(&[b'?', 0, 0, 0, 2, 1, 2]);
        encode(&mut wire, FrameKind::Size, &encode_size(80, 300));
        encode(&mut wire, FrameKind::Stderr, &long);
        encode(&mut wire, FrameKind::Exited, &[]);
        let expected = [
            (FrameKind::Input, vec![]),
            (FrameKind::Stdin, b"abc".to_vec()),
            (FrameKind::Size, vec![0, 80, 1, 44]),
            (FrameKind::Stderr, long[1..].to_vec()),
            (FrameKind::Stderr, vec![7]),
            (FrameKind::Exited, vec![]),
        ];
        for step in [1, 2, 3, 7, 1000, wire.len()] {
            let mut pending = Vec::new();
            let mut decoded = Vec::new();
            for chunk in wire.chunks(step) {
                pending.extend_from_slice(chunk);
                while let Some(frame) = decode(&mut pending).unwrap() {
                    decoded.push(frame);
                }
            }
            assert!(decoded == expected && pending.is_empty(), "chunk size {step}");
        }
        assert_eq!(decode(&mut vec![b'i', 0xff, 0, 0, 0]), Err(FrameTooLong(0xff00_0000)));
        assert_eq!(parse_size(&encode_size(80, 300)), Some((80, 300)));
        assert_eq!(parse_size(&[1]), None);
    }
}
