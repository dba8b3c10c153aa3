//! Programs in a container that talk to somebody: the container runtime answers with an address, where it speaks what a kubelet speaks
//! (SPDY/3.1).
//!
//! In: that address, the streams that are wanted. Out: a `Process`. Never: another machine than this one; a program's input that ends
//! before all of it was sent.

use http::{Request, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use piecework_streaming::{
    Call, Incoming, Outgoing, Streams, TerminalSize,
    client::Sizes,
    negotiation::{SPDY, SPDY_COMMAND, STREAM_PROTOCOL_VERSION},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    net::TcpStream,
    sync::{oneshot, watch},
};

use super::{client::Client, proto};
use crate::{Error, Input, Output, Process, Terminal, error::Context as _};

/// Bytes of one direction on their way.
const PIPE_BYTES: usize = 64 << 10;

/// Joins what the runtime has prepared at `url`.
pub async fn join(url: &str, wanted: Streams) -> Result<Process, Error> {
    let socket = upgrade(url).await?;
    let mut call = Call::open(socket, wanted).await;
    let mut end = call.end;
    Ok(Process {
        stdin: call.stdin.take().map(input),
        stdout: call.stdout.take().map(output),
        stderr: call.stderr.take().map(output),
        terminal: call.sizes.take().map(terminal),
        exit: Box::pin(async move { end.exit_code().await.map_err(|error| Error::Failed(error.to_string())) }),
    })
}

/// A program whose output comes when it has ended: what probes and hooks need, without a connection for each.
pub fn whole(client: &Client, container_id: String, cmd: Vec<String>) -> Process {
    let (client, request) = (client.patient(), proto::ExecSyncRequest { container_id, cmd });
    let (mut out, stdout) = duplex(PIPE_BYTES);
    let (mut err, stderr) = duplex(PIPE_BYTES);
    let (mut ended, exit) = oneshot::channel();
    tokio::spawn(async move {
        let result: Result<proto::ExecSyncResponse, Error> = tokio::select! {
            biased;
            // Nobody waits any more: without the call the runtime ends the program.
            () = ended.closed() => return,
            result = client.runtime("ExecSync", request) => result,
        };
        let answer = result.map(|answer| {
            let proto::ExecSyncResponse { stdout, stderr, exit_code } = answer;
            tokio::spawn(async move { out.write_all(&stdout).await });
            tokio::spawn(async move { err.write_all(&stderr).await });
            exit_code
        });
        // Nobody may wait any more.
        let _ = ended.send(answer);
    });
    let exit = async move { exit.await.unwrap_or_else(|_| Err(Error::Failed("the program was given up".into()))) };
    Process { stdin: None, stdout: Some(Box::new(stdout)), stderr: Some(Box::new(stderr)), terminal: None, exit: Box::pin(exit) }
}

async fn upgrade(url: &str) -> Result<TokioIo<hyper::upgrade::Upgraded>, Error> {
    let step = || "reach the container runtime's server for streams".to_owned();
    let odd = |what: String| Error::Failed(format!("{}: {what}", step()));
    let uri: Uri = url.parse().map_err(|_| odd(format!("{url:?} is no address")))?;
    let (Some("http"), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
        return Err(odd(format!("{url:?} is not an http address of this machine")));
    };
    let stream = TcpStream::connect(authority.as_str()).await.context(step)?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|error| odd(error.to_string()))?;
    tokio::spawn(connection.with_upgrades());
    let request = Request::post(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header(header::HOST, authority.as_str())
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, SPDY)
        .header(STREAM_PROTOCOL_VERSION, SPDY_COMMAND)
        .header(header::CONTENT_LENGTH, 0)
        .body(String::new())
        .map_err(|error| odd(error.to_string()))?;
    let answer = sender.send_request(request).await.map_err(|error| odd(error.to_string()))?;
    if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(odd(format!("it answered {}", answer.status())));
    }
    hyper::upgrade::on(answer).await.map(TokioIo::new).map_err(|error| odd(error.to_string()))
}

fn input(to: Outgoing) -> Input {
    let (ours, mut theirs) = duplex(PIPE_BYTES);
    tokio::spawn(async move {
        let mut buffer = Vec::with_capacity(PIPE_BYTES);
        while theirs.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) {
            if to.send(std::mem::replace(&mut buffer, Vec::with_capacity(PIPE_BYTES)).into()).await.is_err() {
                return;
            }
        }
        to.end().await;
    });
    Box::new(ours)
}

fn output(mut from: Incoming) -> Output {
    let (ours, mut theirs) = duplex(PIPE_BYTES);
    tokio::spawn(async move {
        while let Some(bytes) = from.recv().await {
            // Nobody reads it any more: the rest is discarded by dropping `from`.
            if theirs.write_all(&bytes).await.is_err() {
                return;
            }
        }
    });
    Box::new(ours)
}

struct Size(watch::Sender<TerminalSize>);

impl Terminal for Size {
    fn resize(&self, columns: u16, rows: u16) -> Result<(), Error> {
        self.0.send_replace(TerminalSize { width: columns, height: rows });
        Ok(())
    }
}

fn terminal(sizes: Sizes) -> Box<dyn Terminal> {
    let (size, mut changes) = watch::channel(TerminalSize { width: 0, height: 0 });
    tokio::spawn(async move {
        while changes.changed().await.is_ok() {
            let now = *changes.borrow_and_update();
            if sizes.send(now).await.is_err() {
                return;
            }
        }
    });
    Box::new(Size(size))
}
