//! Exec and attach streams for CRI containers.
//!
//! The runtime returns the URL of a local server that speaks the kubelet's streaming protocol
//! (SPDY/3.1). Stdin is closed only after all buffered input has been sent.

use http::{Request, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use piecework_streaming::{
    CommandClient, Incoming, Outgoing, StreamOptions, TerminalSize,
    client::ResizeSender,
    negotiation::{SPDY, SPDY_COMMAND, STREAM_PROTOCOL_VERSION},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    net::TcpStream,
    sync::{oneshot, watch},
};

use super::{client::Client, proto};
use crate::{Error, Input, Output, Process, Terminal, error::Context as _};

/// Buffer size per stream.
const PIPE_BYTES: usize = 64 << 10;

/// Connects to the streaming session at `url`.
pub async fn connect(url: &str, streams: StreamOptions) -> Result<Process, Error> {
    let socket = upgrade(url).await?;
    let mut session = CommandClient::open(socket, streams).await;
    let mut exit_receiver = session.exit;
    Ok(Process {
        stdin: session.stdin.take().map(forward_input),
        stdout: session.stdout.take().map(forward_output),
        stderr: session.stderr.take().map(forward_output),
        terminal: session.resize.take().map(forward_resizes),
        exit: Box::pin(async move {
            exit_receiver.wait().await.map_err(|error| Error::Failed(error.to_string()))
        }),
    })
}

/// Runs a command with `ExecSync`, which returns the output on exit. Probes and hooks use this to
/// avoid a connection per run.
pub fn exec_sync(client: &Client, container_id: String, cmd: Vec<String>) -> Process {
    let client = client.without_timeout();
    let request = proto::ExecSyncRequest { container_id, cmd };
    let (mut stdout_writer, stdout) = duplex(PIPE_BYTES);
    let (mut stderr_writer, stderr) = duplex(PIPE_BYTES);
    let (mut exit_sender, exit) = oneshot::channel();
    tokio::spawn(async move {
        let result: Result<proto::ExecSyncResponse, Error> = tokio::select! {
            biased;
            // The caller is gone. Canceling the RPC makes the runtime kill the process.
            () = exit_sender.closed() => return,
            result = client.call_runtime("ExecSync", request) => result,
        };
        let response = result.map(|response| {
            let proto::ExecSyncResponse { stdout, stderr, exit_code } = response;
            tokio::spawn(async move { stdout_writer.write_all(&stdout).await });
            tokio::spawn(async move { stderr_writer.write_all(&stderr).await });
            exit_code
        });
        // The receiver may have been dropped.
        let _ = exit_sender.send(response);
    });
    let exit = async move {
        exit.await.unwrap_or_else(|_| Err(Error::Failed("exec was canceled".into())))
    };
    Process {
        stdin: None,
        stdout: Some(Box::new(stdout)),
        stderr: Some(Box::new(stderr)),
        terminal: None,
        exit: Box::pin(exit),
    }
}

async fn upgrade(url: &str) -> Result<TokioIo<hyper::upgrade::Upgraded>, Error> {
    let step = || "connect to the container runtime's streaming server".to_owned();
    let failure = |message: String| Error::Failed(format!("{}: {message}", step()));
    let uri: Uri = url.parse().map_err(|_| failure(format!("invalid URL {url:?}")))?;
    let (Some("http"), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
        return Err(failure(format!("{url:?} is not a local http URL")));
    };
    let stream = TcpStream::connect(authority.as_str()).await.context(step)?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| failure(error.to_string()))?;
    tokio::spawn(connection.with_upgrades());
    let request = Request::post(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(header::HOST, authority.as_str())
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, SPDY)
        .header(STREAM_PROTOCOL_VERSION, SPDY_COMMAND)
        .header(header::CONTENT_LENGTH, 0)
        .body(String::new())
        .map_err(|error| failure(error.to_string()))?;
    let response =
        sender.send_request(request).await.map_err(|error| failure(error.to_string()))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(failure(format!("unexpected status {}", response.status())));
    }
    hyper::upgrade::on(response).await.map(TokioIo::new).map_err(|error| failure(error.to_string()))
}

fn forward_input(outgoing: Outgoing) -> Input {
    let (caller_end, mut task_end) = duplex(PIPE_BYTES);
    tokio::spawn(async move {
        let mut buffer = Vec::with_capacity(PIPE_BYTES);
        while task_end.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) {
            if outgoing
                .send(std::mem::replace(&mut buffer, Vec::with_capacity(PIPE_BYTES)).into())
                .await
                .is_err()
            {
                return;
            }
        }
        outgoing.end().await;
    });
    Box::new(caller_end)
}

fn forward_output(mut incoming: Incoming) -> Output {
    let (caller_end, mut task_end) = duplex(PIPE_BYTES);
    tokio::spawn(async move {
        while let Some(bytes) = incoming.recv().await {
            // If the reader is gone, dropping `incoming` discards the rest.
            if task_end.write_all(&bytes).await.is_err() {
                return;
            }
        }
    });
    Box::new(caller_end)
}

struct RemoteTerminal(watch::Sender<TerminalSize>);

impl Terminal for RemoteTerminal {
    fn resize(&self, columns: u16, rows: u16) -> Result<(), Error> {
        self.0.send_replace(TerminalSize { width: columns, height: rows });
        Ok(())
    }
}

fn forward_resizes(sizes: ResizeSender) -> Box<dyn Terminal> {
    let (size, mut changes) = watch::channel(TerminalSize { width: 0, height: 0 });
    tokio::spawn(async move {
        while changes.changed().await.is_ok() {
            let latest = *changes.borrow_and_update();
            if sizes.send(latest).await.is_err() {
                return;
            }
        }
    });
    Box::new(RemoteTerminal(size))
}
