//! The subset of SPDY/3.1 that Kubernetes uses: frames, compressed headers and client-initiated
//! streams.
//!
//! Backpressure comes from the socket alone, because the clients' library neither sends nor honors
//! `WINDOW_UPDATE`.

mod connection;
mod dictionary;
mod frame;
mod headers;

pub use connection::{SpdyStream, connect, serve};
pub use frame::{Decoder, Encoder, Frame, FrameError};
pub use headers::Headers;
