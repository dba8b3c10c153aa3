//! Accepts TCP connections, retrying on errors.
//!
//! Retries are delayed because the usual cause is file descriptor exhaustion, which takes time to
//! clear.

use std::{future::Future, io, net::SocketAddr};

use tokio::net::{TcpListener, TcpStream};

use crate::limits::ACCEPT_RETRY;

/// Accepts the next connection. `description` names the kind of connection in log messages.
pub async fn next_connection(listener: &TcpListener, description: &str) -> (TcpStream, SocketAddr) {
    accept_with_retry(description, || listener.accept()).await
}

async fn accept_with_retry<T, F: Future<Output = io::Result<T>>>(
    description: &str,
    accept: impl Fn() -> F,
) -> T {
    loop {
        match accept().await {
            Ok(connection) => return connection,
            Err(error) => {
                tracing::warn!(%error, "failed to accept {description}");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sleeps_after_each_failure() {
        let start = Instant::now();
        let attempts = Cell::new(0);
        let accept = || {
            attempts.set(attempts.get() + 1);
            std::future::ready(if attempts.get() < 3 {
                Err(io::Error::from_raw_os_error(libc::EMFILE))
            } else {
                Ok("taken")
            })
        };
        assert_eq!(accept_with_retry("a connection", accept).await, "taken");
        assert!(start.elapsed() >= 2 * ACCEPT_RETRY);
        assert_eq!(attempts.get(), 3);
    }
}
