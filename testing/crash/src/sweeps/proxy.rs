//! A TCP proxy that can go silent, like a load balancer whose server has lost power.

use std::io;

use tokio::{
    io::{copy, copy_bidirectional, sink},
    net::{TcpListener, TcpStream},
    sync::watch,
};

pub struct Proxy {
    silence: watch::Sender<()>,
}

impl Proxy {
    /// Forwards connections from `address` to `server` until the runtime ends.
    pub async fn start(address: (&str, u16), server: (&'static str, u16)) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let silence = watch::Sender::new(());
        let sender = silence.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, server, sender.subscribe()));
            }
        });
        Ok(Self { silence })
    }

    /// Makes the open connections discard all data for good. Later connections work.
    pub fn silence_connections(&self) {
        self.silence.send_replace(());
    }
}

async fn forward(
    mut client: TcpStream,
    server: (&str, u16),
    mut silence: watch::Receiver<()>,
) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    tokio::select! {
        biased;
        _ = silence.changed() => {}
        result = copy_bidirectional(&mut client, &mut server) => return result.map(drop),
    }
    // Neither end learns that the other has closed, and the kernel still answers keepalives.
    tokio::join!(discard(&mut client), discard(&mut server));
    Ok(())
}

async fn discard(stream: &mut TcpStream) {
    copy(stream, &mut sink()).await.ok();
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        time::timeout,
    };

    use super::*;

    const HOST: &str = "127.0.0.1";

    #[tokio::test]
    async fn only_open_connections_go_silent_and_they_stay_open() {
        let listener = TcpListener::bind((HOST, 0)).await.unwrap();
        let server = (HOST, listener.local_addr().unwrap().port());
        // The listener holds this port on another address, so it is unlikely to be taken.
        let address = ("127.0.0.3", server.1);
        let proxy = Proxy::start(address, server).await.unwrap();
        let connect = async || {
            let mut client = TcpStream::connect(address).await.unwrap();
            let (mut server, _) = listener.accept().await.unwrap();
            server.write_u8(1).await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), 1);
            (client, server)
        };

        let (mut client, mut server) = connect().await;
        proxy.silence_connections();
        server.write_u8(2).await.unwrap();
        drop(server);
        connect().await;
        assert!(timeout(Duration::from_millis(100), client.read_u8()).await.is_err());
    }
}
