//! WebSocket transports: multiplexed channels, a SPDY tunnel, and watch and log streams.
//!
//! The handshake is in [`crate::negotiation`]. Extensions are not supported.

mod channels;
mod events;
mod frames;
mod tunnel;

pub(crate) use channels::serve;
pub use events::{send_bytes, send_lines};
pub use frames::copy_frames;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::protocol::{Role, WebSocketConfig},
};
pub(crate) use tunnel::start_tunnel;

use crate::{Socket, limits::MAX_MESSAGE_BYTES};

async fn open<S: Socket>(socket: S) -> WebSocketStream<S> {
    let config = WebSocketConfig::default()
        .max_message_size(Some(MAX_MESSAGE_BYTES))
        .max_frame_size(Some(MAX_MESSAGE_BYTES));
    WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await
}
