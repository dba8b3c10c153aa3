//! Relays stdio between a client and an exec or attached process.
//!
//! At most one chunk is buffered per direction. A disconnecting client does not stop the process,
//! except that an exec's TTY is hung up.

use std::future::pending;

use bytes::BytesMut;
use futures::future::OptionFuture;
use piecework_runtime::{Input, Output, Process, Terminal};
use piecework_streaming::{
    CommandOutcome, Incoming, Outgoing, RemoteCommand, ResizeReceiver, StatusSender,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
    task::{unconstrained, yield_now},
    time::sleep,
};

use crate::limits::{EXEC_OUTPUT_GRACE, STDIN_DRAIN_TIMEOUT, STREAM_READ_BYTES};

/// How a process is treated when its client disconnects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDisconnect {
    /// As in the kubelet, an exec process without a TTY keeps running. Its stdin and outputs are
    /// closed, so further writes raise SIGPIPE.
    KeepRunning,
    /// An attached process is unaffected. Input already sent is still delivered, since many clients
    /// can only signal EOF by disconnecting.
    Detach,
    /// Like `Detach`, but EOF on stdin also ends the session successfully.
    DetachAfterInput,
}

/// Relays until the process exits and its status is sent, or until the client has disconnected and
/// its input is delivered. `on_lost_input` runs if the client disconnects before its input has
/// ended, while the process has not seen an EOF yet. If it returns `true`, the input is abandoned.
pub async fn relay(
    client: RemoteCommand,
    process: Process,
    command: Vec<String>,
    on_disconnect: OnDisconnect,
    on_lost_input: impl Future<Output = bool>,
) {
    let RemoteCommand { stdin, stdout, stderr, resize, status: status_stream } = client;
    let Process { stdin: input, stdout: output, stderr: errors, terminal, mut exit } = process;
    // Dropping the TTY sends a hangup to an exec process.
    let hangs_up = terminal.is_some() && on_disconnect == OnDisconnect::KeepRunning;
    let ends_with_input =
        on_disconnect == OnDisconnect::DetachAfterInput && stdin.is_some() && input.is_some();
    let mut input = Some(Box::pin(copy_in(stdin, input)));
    let mut sizes = Box::pin(async {
        apply_resizes(resize, terminal).await;
        pending::<()>().await;
    });
    let (exited, has_exited) = watch::channel(false);
    let mut outputs = Some(Box::pin(async {
        tokio::join!(copy_out(output, stdout, &has_exited), copy_out(errors, stderr, &has_exited))
    }));
    // Busy outputs must not use up the budget that is needed to see this before the input ends.
    let mut disconnected = Box::pin(unconstrained(status_stream.disconnected()));
    let disconnect = status_stream.disconnected();
    let mut drain_timeout = Box::pin(async {
        disconnect.await;
        sleep(STDIN_DRAIN_TIMEOUT).await;
    });
    let mut status_stream: Option<StatusSender> = Some(status_stream);
    let mut on_lost_input = Some(on_lost_input);
    let code = loop {
        tokio::select! {
            biased;
            code = &mut exit => break code,
            _ = OptionFuture::from(outputs.as_mut()), if outputs.is_some() => outputs = None,
            () = &mut disconnected, if status_stream.is_some() => {
                if hangs_up {
                    return;
                }
                if let Some(abandon) = on_lost_input.take_if(|_| input.is_some())
                    && abandon.await
                {
                    return;
                }
                status_stream = None;
                outputs = None;
            }
            _ = OptionFuture::from(input.as_mut()), if input.is_some() => input = None,
            () = &mut drain_timeout => return,
            () = &mut sizes => {}
        }
        if ends_with_input && input.is_none() {
            outputs = None;
            break Ok(0);
        }
        // The exit code is no longer needed, and a disconnected client does not count against the
        // stream limit, so release everything.
        if status_stream.is_none() && input.is_none() {
            return;
        }
    };
    if let Some(outputs) = outputs {
        // An attached container's output ends with the container, so drain it fully. An exec
        // process may have left a child that holds its streams open.
        if on_disconnect == OnDisconnect::KeepRunning {
            exited.send_replace(true);
        }
        tokio::select! {
            biased;
            _ = outputs => {}
            () = disconnected, if status_stream.is_some() => return,
        }
    }
    drop((input, sizes));
    let outcome = match code {
        Ok(code) => CommandOutcome::Exited { code, command },
        Err(error) => CommandOutcome::Failed(error.to_string()),
    };
    if let Some(status_stream) = status_stream {
        status_stream.finish(&outcome).await;
    }
}

async fn copy_in(from: Option<Incoming>, to: Option<Input>) {
    let (Some(mut from), Some(mut to)) = (from, to) else { return };
    while let Some(bytes) = from.recv().await {
        if to.write_all(&bytes).await.is_err() {
            // The process closed stdin. Dropping `from` discards further input.
            return;
        }
    }
    // A disconnect also ends the stream. Let `relay` check for that first.
    yield_now().await;
    let _ = to.shutdown().await;
}

/// Copies output until EOF or until the client disconnects. Unrequested streams are drained too, so
/// that the process does not block on a full pipe.
async fn copy_out(from: Option<Output>, to: Option<Outgoing>, exited: &watch::Receiver<bool>) {
    let Some(mut from) = from else { return };
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(STREAM_READ_BYTES);
        let read = tokio::select! {
            biased;
            read = from.read_buf(&mut buffer) => read,
            () = idle_after_exit(exited.clone()) => break,
        };
        match read {
            Ok(0) | Err(_) => break,
            Ok(_) => {
                let bytes = buffer.split().freeze();
                if let Some(outgoing) = &to
                    && outgoing.send(bytes).await.is_err()
                {
                    return;
                }
            }
        }
    }
    if let Some(outgoing) = to {
        outgoing.end().await;
    }
}

/// Resolves `EXEC_OUTPUT_GRACE` after the process has exited. It restarts for each read, so a slow
/// client loses no output.
async fn idle_after_exit(mut exited: watch::Receiver<bool>) {
    if exited.wait_for(|exited| *exited).await.is_err() {
        return pending().await;
    }
    sleep(EXEC_OUTPUT_GRACE).await;
}

async fn apply_resizes(sizes: Option<ResizeReceiver>, terminal: Option<Box<dyn Terminal>>) {
    let Some(terminal) = terminal else { return };
    let Some(mut sizes) = sizes else { return pending().await };
    while let Some(size) = sizes.next().await {
        // A client without a terminal sends zeroes.
        if (size.width, size.height) != (0, 0)
            && let Err(error) = terminal.resize(size.width, size.height)
        {
            tracing::debug!(%error, "failed to resize terminal");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bytes::Bytes;
    use piecework_streaming::{
        Protocol, StreamOptions,
        spdy::{Encoder, Frame, Headers},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn delivers_input_after_disconnect_then_returns() {
        for on_disconnect in [OnDisconnect::Detach, OnDisconnect::KeepRunning] {
            let (_, command) = send_input(false).await;
            tokio::time::timeout(
                std::time::Duration::from_secs(3600),
                relay_to_endless_process(command, on_disconnect),
            )
            .await
            .unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unread_input_times_out() {
        let (_, command) = send_input(false).await;
        let (input, _process_end) = tokio::io::duplex(10);
        let process = Process {
            stdin: Some(Box::new(input)),
            stdout: None,
            stderr: None,
            terminal: None,
            exit: Box::pin(pending()),
        };
        tokio::time::timeout(
            2 * STDIN_DRAIN_TIMEOUT,
            relay(command, process, Vec::new(), OnDisconnect::KeepRunning, async { false }),
        )
        .await
        .unwrap();
    }

    /// GitLab Runner sends each build stage this way and waits for the response before continuing.
    #[tokio::test(start_paused = true)]
    async fn stdin_eof_reports_success_to_attached_client() {
        let (mut client, command) = send_input(true).await;
        let response = async move {
            let mut response = Vec::new();
            while !response.windows(7).any(|window| window == b"Success") {
                assert!(client.read_buf(&mut response).await.unwrap() > 0, "{response:?}");
            }
        };
        let both = async {
            tokio::join!(
                relay_to_endless_process(command, OnDisconnect::DetachAfterInput),
                response
            )
        };
        tokio::time::timeout(std::time::Duration::from_secs(3600), both).await.unwrap();
    }

    async fn send_input(last: bool) -> (tokio::io::DuplexStream, RemoteCommand) {
        let (mut client, server) = tokio::io::duplex(1 << 20);
        let mut encoder = Encoder::default();
        let mut sent = BytesMut::new();
        for (stream, kind) in [(1, "error"), (3, "stdin")] {
            let headers = Headers(vec![("streamtype".into(), kind.into())]);
            encoder.write(&Frame::SynStream { stream, headers, last: false }, &mut sent);
        }
        encoder.write(
            &Frame::Data { stream: 3, bytes: Bytes::from(vec![7; 200_000]), last },
            &mut sent,
        );
        client.write_all(&sent).await.unwrap();
        let streams = StreamOptions { stdin: true, stdout: false, stderr: false, tty: false };
        (client, RemoteCommand::open(server, Protocol::SpdyCommand, streams).await.unwrap())
    }

    async fn relay_to_endless_process(command: RemoteCommand, on_disconnect: OnDisconnect) {
        let (input, mut process_end) = tokio::io::duplex(10);
        let process = Process {
            stdin: Some(Box::new(input)),
            stdout: None,
            stderr: None,
            terminal: None,
            exit: Box::pin(pending()),
        };
        let mut read = Vec::new();
        let ((), count) = tokio::join!(
            relay(command, process, Vec::new(), on_disconnect, async { false }),
            process_end.read_to_end(&mut read)
        );
        assert_eq!(count.unwrap(), 200_000);
    }
}
