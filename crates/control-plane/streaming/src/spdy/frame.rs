//! Encodes and decodes SPDY/3.1 frames (SPDY Protocol, draft 3.1, 2.2 and 2.6).
//!
//! Each direction keeps its own header compression state. Data frames can be 16 MiB, so the decoder
//! yields them in pieces as the bytes arrive.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::headers::{Deflater, Headers, Inflater};
use crate::limits::MAX_CONTROL_FRAME_BYTES;

const VERSION: u16 = 3;
const CONTROL: u32 = 1 << 31;
const FIN: u8 = 1;
const HEAD_BYTES: usize = 8;

const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const SETTINGS: u16 = 4;
const PING: u16 = 6;
const GOAWAY: u16 = 7;
const HEADERS: u16 = 8;
const WINDOW_UPDATE: u16 = 9;

/// A frame, or a part of a data frame. `last` is the FIN flag: the sender has closed its side of
/// the stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    SynStream {
        stream: u32,
        headers: Headers,
        last: bool,
    },
    SynReply {
        stream: u32,
        headers: Headers,
        last: bool,
    },
    RstStream {
        stream: u32,
        status: u32,
    },
    /// Setting IDs and values, all of which are ignored.
    Settings(Vec<(u32, u32)>),
    Ping(u32),
    GoAway {
        last_stream: u32,
        status: u32,
    },
    Headers {
        stream: u32,
        headers: Headers,
        last: bool,
    },
    WindowUpdate {
        stream: u32,
        delta: u32,
    },
    Data {
        stream: u32,
        bytes: Bytes,
        last: bool,
    },
}

/// A decoding error, which is fatal for the connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("unsupported SPDY version {0}, expected {VERSION}")]
    Version(u16),
    #[error("{0} is too large")]
    TooLarge(&'static str),
    #[error("truncated control frame of type {0}")]
    Truncated(u16),
    #[error("header block: {0}")]
    Headers(&'static str),
}

/// Decodes incoming frames.
#[derive(Debug)]
pub struct Decoder {
    buffer: BytesMut,
    inflater: Inflater,
    /// The stream ID, remaining length and FIN flag of a partly received data frame.
    partial_data: Option<(u32, usize, bool)>,
}

impl Default for Decoder {
    fn default() -> Self {
        Decoder { buffer: BytesMut::new(), inflater: Inflater::new(), partial_data: None }
    }
}

impl Decoder {
    /// Returns the buffer to which received bytes are appended.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Returns the next frame, or `None` if more bytes are needed.
    ///
    /// # Errors
    ///
    /// Returns [`FrameError`] if a control frame is malformed, too large or of an unsupported
    /// version.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            if let Some((stream, remaining, last)) = self.partial_data {
                if self.buffer.is_empty() && remaining > 0 {
                    return Ok(None);
                }
                let bytes = self.buffer.split_to(remaining.min(self.buffer.len())).freeze();
                let remaining = remaining - bytes.len();
                self.partial_data = (remaining > 0).then_some((stream, remaining, last));
                return Ok(Some(Frame::Data { stream, bytes, last: last && remaining == 0 }));
            }
            let Some(head) = self.buffer.first_chunk::<HEAD_BYTES>().copied() else {
                return Ok(None);
            };
            let word = u32::from_be_bytes([head[0], head[1], head[2], head[3]]);
            let flags = head[4];
            let length = u32::from_be_bytes([0, head[5], head[6], head[7]]) as usize;
            if word & CONTROL == 0 {
                self.buffer.advance(HEAD_BYTES);
                self.partial_data = Some((word, length, flags & FIN != 0));
                continue;
            }
            let version = (word >> 16 & 0x7fff) as u16;
            if version != VERSION {
                return Err(FrameError::Version(version));
            }
            if length > MAX_CONTROL_FRAME_BYTES {
                return Err(FrameError::TooLarge("control frame"));
            }
            if self.buffer.len() < HEAD_BYTES + length {
                return Ok(None);
            }
            self.buffer.advance(HEAD_BYTES);
            let body = self.buffer.split_to(length).freeze();
            if let Some(frame) =
                self.parse_control((word & 0xffff) as u16, flags & FIN != 0, body)?
            {
                return Ok(Some(frame));
            }
        }
    }

    /// Parses a control frame. Returns `None` for unknown types, which are skipped.
    fn parse_control(
        &mut self,
        kind: u16,
        last: bool,
        mut body: Bytes,
    ) -> Result<Option<Frame>, FrameError> {
        let mut read_word =
            || if body.len() < 4 { Err(FrameError::Truncated(kind)) } else { Ok(body.get_u32()) };
        Ok(Some(match kind {
            SYN_STREAM => {
                let stream = read_word()? & !CONTROL;
                let _associated = read_word()?;
                // Priority and credential slot.
                if body.len() < 2 {
                    return Err(FrameError::Truncated(kind));
                }
                body.advance(2);
                Frame::SynStream { stream, headers: self.inflater.decompress(&body)?, last }
            }
            SYN_REPLY => Frame::SynReply {
                stream: read_word()? & !CONTROL,
                headers: self.inflater.decompress(&body)?,
                last,
            },
            HEADERS => Frame::Headers {
                stream: read_word()? & !CONTROL,
                headers: self.inflater.decompress(&body)?,
                last,
            },
            RST_STREAM => {
                Frame::RstStream { stream: read_word()? & !CONTROL, status: read_word()? }
            }
            PING => Frame::Ping(read_word()?),
            GOAWAY => Frame::GoAway { last_stream: read_word()? & !CONTROL, status: read_word()? },
            WINDOW_UPDATE => Frame::WindowUpdate {
                stream: read_word()? & !CONTROL,
                delta: read_word()? & !CONTROL,
            },
            SETTINGS => {
                let count = read_word()?;
                let entries: Result<Vec<_>, _> =
                    (0..count).map(|_| Ok((read_word()? & 0x00ff_ffff, read_word()?))).collect();
                Frame::Settings(entries?)
            }
            _ => return Ok(None),
        }))
    }
}

/// Encodes outgoing frames.
#[derive(Debug)]
pub struct Encoder {
    deflater: Deflater,
}

impl Default for Encoder {
    fn default() -> Self {
        Encoder { deflater: Deflater::new() }
    }
}

impl Encoder {
    /// Appends a frame to `out`. The caller must split data of 16 MiB or more.
    pub fn write(&mut self, frame: &Frame, out: &mut BytesMut) {
        let (kind, last, body) = match frame {
            Frame::Data { stream, bytes, last } => {
                out.put_u32(stream & !CONTROL);
                out.put_u32(u32::from(u8::from(*last)) << 24 | bytes.len() as u32 & 0x00ff_ffff);
                out.put_slice(bytes);
                return;
            }
            Frame::SynStream { stream, headers, last } => {
                (SYN_STREAM, *last, self.encode_body_with_headers(&[*stream, 0], &[0, 0], headers))
            }
            Frame::SynReply { stream, headers, last } => {
                (SYN_REPLY, *last, self.encode_body_with_headers(&[*stream], &[], headers))
            }
            Frame::Headers { stream, headers, last } => {
                (HEADERS, *last, self.encode_body_with_headers(&[*stream], &[], headers))
            }
            Frame::RstStream { stream, status } => {
                (RST_STREAM, false, encode_words(&[*stream, *status]))
            }
            Frame::Ping(id) => (PING, false, encode_words(&[*id])),
            Frame::GoAway { last_stream, status } => {
                (GOAWAY, false, encode_words(&[*last_stream, *status]))
            }
            Frame::WindowUpdate { stream, delta } => {
                (WINDOW_UPDATE, false, encode_words(&[*stream, *delta]))
            }
            Frame::Settings(entries) => {
                let flat: Vec<u32> = [entries.len() as u32]
                    .into_iter()
                    .chain(entries.iter().flat_map(|(id, value)| [*id, *value]))
                    .collect();
                (SETTINGS, false, encode_words(&flat))
            }
        };
        out.put_u32(CONTROL | u32::from(VERSION) << 16 | u32::from(kind));
        out.put_u32(u32::from(u8::from(last)) << 24 | body.len() as u32);
        out.put_slice(&body);
    }

    fn encode_body_with_headers(
        &mut self,
        head: &[u32],
        extra: &[u8],
        headers: &Headers,
    ) -> Vec<u8> {
        let mut body = encode_words(head);
        body.extend_from_slice(extra);
        body.extend(self.deflater.compress(headers));
        body
    }
}

fn encode_words(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    fn decode(decoder: &mut Decoder, bytes: &[u8]) -> Result<Vec<Frame>, FrameError> {
        decoder.buffer().extend_from_slice(bytes);
        let mut frames = Vec::new();
        while let Some(frame) = decoder.next_frame()? {
            frames.push(frame);
        }
        Ok(frames)
    }

    fn headers(pairs: &[(&str, &str)]) -> Headers {
        Headers(
            pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        )
    }

    fn encode(frames: &[Frame]) -> Vec<u8> {
        let mut encoder = Encoder::default();
        let mut out = BytesMut::new();
        for frame in frames {
            encoder.write(frame, &mut out);
        }
        out.to_vec()
    }

    #[test]
    fn frames_round_trip() {
        let cases: [(Frame, &str); 7] = [
            (Frame::RstStream { stream: 1, status: 3 }, "80030003 00000008 00000001 00000003"),
            (Frame::Settings(vec![(4, 100)]), "80030004 0000000c 00000001 00000004 00000064"),
            (Frame::Ping(7), "80030006 00000004 00000007"),
            (Frame::GoAway { last_stream: 9, status: 0 }, "80030007 00000008 00000009 00000000"),
            (
                Frame::WindowUpdate { stream: 5, delta: 65536 },
                "80030009 00000008 00000005 00010000",
            ),
            (
                Frame::Data { stream: 3, bytes: Bytes::from_static(b"hi"), last: false },
                "00000003 00000002 6869",
            ),
            (Frame::Data { stream: 3, bytes: Bytes::new(), last: true }, "00000003 01000000"),
        ];
        for (frame, text) in cases {
            let bytes = hex::decode(text.replace(' ', "")).unwrap();
            assert_eq!(encode(std::slice::from_ref(&frame)), bytes, "{frame:?}");
            assert_eq!(decode(&mut Decoder::default(), &bytes).unwrap(), [frame]);
        }
    }

    #[test]
    fn rejects_malformed_frames() {
        let cases: [(&str, FrameError); 5] = [
            ("80020006 00000004 00000001", FrameError::Version(2)),
            ("80030006 00ffffff", FrameError::TooLarge("control frame")),
            ("80030003 00000004 00000001", FrameError::Truncated(RST_STREAM)),
            ("80030004 00000008 7fffffff 00000000", FrameError::Truncated(SETTINGS)),
            ("80030002 00000008 00000001 deadbeef", FrameError::Headers("invalid compressed data")),
        ];
        for (text, error) in cases {
            let bytes = hex::decode(text.replace(' ', "")).unwrap();
            assert_eq!(decode(&mut Decoder::default(), &bytes), Err(error), "{text}");
        }
        // Unknown frame types are skipped.
        let bytes = hex::decode("80030063 00000001 00 80030006 00000004 00000001".replace(' ', ""))
            .unwrap();
        assert_eq!(decode(&mut Decoder::default(), &bytes).unwrap(), [Frame::Ping(1)]);
    }

    #[test]
    fn header_blocks_share_compression_state() {
        let error = headers(&[("streamtype", "error"), ("port", "80"), ("requestid", "0")]);
        let data = headers(&[("streamtype", "data"), ("port", "80"), ("requestid", "0")]);
        let frames = [
            Frame::SynStream { stream: 1, headers: error, last: true },
            Frame::SynReply { stream: 1, headers: Headers::default(), last: false },
            Frame::SynStream { stream: 3, headers: data.clone(), last: false },
            Frame::Headers { stream: 3, headers: data, last: true },
        ];
        let bytes = encode(&frames);
        // The first block starts with a zlib header that identifies the SPDY/3 dictionary.
        assert_eq!(hex::encode(&bytes[18..24]), "78bbe3c6a7c2", "{}", hex::encode(&bytes));
        assert_eq!(decode(&mut Decoder::default(), &bytes).unwrap(), frames);
        let names = headers(&[("StreamType", "x")]);
        let bytes = encode(&[Frame::SynStream { stream: 1, headers: names, last: false }]);
        let Frame::SynStream { headers, .. } =
            decode(&mut Decoder::default(), &bytes).unwrap().remove(0)
        else {
            panic!()
        };
        assert_eq!(headers.get("streamtype"), Some("x"));
    }

    #[test]
    fn rejects_decompression_bomb() {
        let bomb = headers(&[("a", &"x".repeat(2 * crate::limits::MAX_HEADER_BLOCK_BYTES))]);
        let bytes = encode(&[Frame::SynStream { stream: 1, headers: bomb, last: false }]);
        assert!(bytes.len() < MAX_CONTROL_FRAME_BYTES);
        assert_eq!(
            decode(&mut Decoder::default(), &bytes),
            Err(FrameError::TooLarge("header block"))
        );
    }

    /// Reassembles the pieces of data frames.
    fn merge_data_frames(frames: Vec<Frame>) -> Vec<Frame> {
        let mut merged: Vec<Frame> = Vec::new();
        let mut open = false;
        for frame in frames {
            match (merged.last_mut(), frame) {
                (
                    Some(Frame::Data { stream, bytes, last }),
                    Frame::Data { stream: next, bytes: extra, last: end },
                ) if open && *stream == next => {
                    *bytes = [bytes.clone(), extra].concat().into();
                    *last = end;
                }
                (_, frame) => merged.push(frame),
            }
            open = matches!(merged.last(), Some(Frame::Data { last: false, .. }));
        }
        merged
    }

    proptest! {
        #[test]
        fn decoding_is_independent_of_chunking(
            lengths in proptest::collection::vec(0usize..300, 1..6),
            names in proptest::collection::vec("[a-z]{1,9}", 1..6),
            chunk_size in 1usize..50,
        ) {
            let mut frames = Vec::new();
            for (number, (length, name)) in lengths.iter().zip(&names).enumerate() {
                let stream = number as u32 * 2 + 1;
                frames.push(Frame::SynStream {
                    stream,
                    headers: headers(&[("streamtype", name)]),
                    last: false,
                });
                frames.push(Frame::Data {
                    stream,
                    bytes: vec![number as u8; *length].into(),
                    last: true,
                });
            }
            let bytes = encode(&frames);
            let mut decoder = Decoder::default();
            let mut decoded = Vec::new();
            for piece in bytes.chunks(chunk_size) {
                decoded.extend(decode(&mut decoder, piece).unwrap());
            }
            prop_assert_eq!(merge_data_frames(decoded), frames);
        }

        #[test]
        fn arbitrary_input_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            let _ = decode(&mut Decoder::default(), &bytes);
            let mut control = vec![0x80, 3, 0];
            control.extend(&bytes);
            let _ = decode(&mut Decoder::default(), &control);
        }
    }
}
