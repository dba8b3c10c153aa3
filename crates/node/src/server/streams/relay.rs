//! Between a client and a program in a container.
//!
//! In: the ends of a remote command and of a process, executed or joined. Out: the process's exit code. Never: stops a program because its
//! client has left, except that an executed one's terminal is hung up; holds more than one chunk of each direction.

use std::future::pending;

use bytes::BytesMut;
use futures::future::OptionFuture;
use piecework_runtime::{Input, Output, Process, Terminal};
use piecework_streaming::{Incoming, LastWord, Outcome, Outgoing, RemoteCommand, Resizes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::limits::{EXEC_OUTPUT_GRACE, LEFT_INPUT_PATIENCE, STREAM_READ_BYTES};

/// What becomes of a process whose client has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leaving {
    /// An executed program without a terminal goes on, as the kubelet has it. Its input ends with the client, and so does its output: if it
    /// writes on it is told so (SIGPIPE), and nobody has to read what nobody wants.
    GoesOn,
    /// A container's own program does not notice. What the client has sent still reaches it: many can say only by leaving that it was all.
    Detaches,
    /// The same, and the end of its input is the client's leave: it is told so, and nothing more.
    DetachesAfterInput,
}

/// Runs until the process has ended, and tells the client; or until the client has left and its input was passed on.
pub async fn relay(client: RemoteCommand, process: Process, command: Vec<String>, leaving: Leaving) {
    let RemoteCommand { stdin, stdout, stderr, resize, last_word } = client;
    let Process { stdin: input, stdout: output, stderr: errors, terminal, mut exit } = process;
    // Dropping its terminal hangs an executed program up.
    let hangs_up = terminal.is_some() && leaving == Leaving::GoesOn;
    let ends_with_input = leaving == Leaving::DetachesAfterInput && stdin.is_some() && input.is_some();
    let mut input = Some(Box::pin(copy_in(stdin, input)));
    let mut sizes = Box::pin(async {
        resizes(resize, terminal).await;
        pending::<()>().await;
    });
    let (ended, has_ended) = watch::channel(false);
    let mut outputs = Some(Box::pin(async { tokio::join!(copy_out(output, stdout, &has_ended), copy_out(errors, stderr, &has_ended)) }));
    let mut gone = Box::pin(last_word.gone());
    let left = last_word.gone();
    let mut left_long_ago = Box::pin(async {
        left.await;
        sleep(LEFT_INPUT_PATIENCE).await;
    });
    let mut last_word: Option<LastWord> = Some(last_word);
    let code = loop {
        tokio::select! {
            biased;
            code = &mut exit => break code,
            _ = OptionFuture::from(outputs.as_mut()), if outputs.is_some() => outputs = None,
            () = &mut gone, if last_word.is_some() => {
                if hangs_up {
                    return;
                }
                last_word = None;
                outputs = None;
            }
            _ = OptionFuture::from(input.as_mut()), if input.is_some() => input = None,
            () = &mut left_long_ago => return,
            () = &mut sizes => {}
        }
        if ends_with_input && input.is_none() {
            outputs = None;
            break Ok(0);
        }
        // Nobody waits for the exit code, and who has left no longer counts against the limit of streams: nothing is kept open for him.
        if last_word.is_none() && input.is_none() {
            return;
        }
    };
    if let Some(outputs) = outputs {
        // What a container's own program wrote last may be much, and ends with the container. One that was executed may have left another
        // behind that holds its streams open.
        if leaving == Leaving::GoesOn {
            ended.send_replace(true);
        }
        tokio::select! {
            biased;
            _ = outputs => {}
            () = gone, if last_word.is_some() => return,
        }
    }
    drop((input, sizes));
    let outcome = match code {
        Ok(code) => Outcome::Exited { code, command },
        Err(error) => Outcome::Failed(error.to_string()),
    };
    if let Some(last_word) = last_word {
        last_word.say(&outcome).await;
    }
}

async fn copy_in(from: Option<Incoming>, to: Option<Input>) {
    let (Some(mut from), Some(mut to)) = (from, to) else { return };
    while let Some(bytes) = from.recv().await {
        if to.write_all(&bytes).await.is_err() {
            // The program does not read any more: what comes is discarded with `from`.
            return;
        }
    }
    let _ = to.shutdown().await;
}

/// Reads to the end, also what the client did not ask for: a program must not be stopped by a full pipe. Ends with the client.
async fn copy_out(from: Option<Output>, to: Option<Outgoing>, ended: &watch::Receiver<bool>) {
    let Some(mut from) = from else { return };
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(STREAM_READ_BYTES);
        let read = tokio::select! {
            biased;
            read = from.read_buf(&mut buffer) => read,
            () = silence_after(ended.clone()) => break,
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

/// Returns when a program that has ended has written nothing for so long. A client that reads slowly loses nothing by it.
async fn silence_after(mut ended: watch::Receiver<bool>) {
    if ended.wait_for(|ended| *ended).await.is_err() {
        return pending().await;
    }
    sleep(EXEC_OUTPUT_GRACE).await;
}

async fn resizes(sizes: Option<Resizes>, terminal: Option<Box<dyn Terminal>>) {
    let Some(terminal) = terminal else { return };
    let Some(mut sizes) = sizes else { return pending().await };
    while let Some(size) = sizes.next().await {
        // A client without a terminal sends zeroes.
        if (size.width, size.height) != (0, 0)
            && let Err(error) = terminal.resize(size.width, size.height)
        {
            tracing::debug!(%error, "resizing a terminal");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bytes::Bytes;
    use piecework_streaming::spdy::{Encoder, Frame, Headers};
    use piecework_streaming::{Protocol, Streams};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_leaves_has_his_input_passed_on_and_nothing_more_is_waited_for() {
        for leaving in [Leaving::Detaches, Leaving::GoesOn] {
            let (_, command) = sent_input(false).await;
            tokio::time::timeout(std::time::Duration::from_secs(3600), feed_a_program_that_never_ends(command, leaving)).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn input_that_is_never_read_is_given_up() {
        let (_, command) = sent_input(false).await;
        let (input, _program) = tokio::io::duplex(10);
        let process = Process { stdin: Some(Box::new(input)), stdout: None, stderr: None, terminal: None, exit: Box::pin(pending()) };
        tokio::time::timeout(2 * LEFT_INPUT_PATIENCE, relay(command, process, Vec::new(), Leaving::GoesOn)).await.unwrap();
    }

    /// So GitLab's runner gives a container each stage of a build, and waits for the answer before it goes on.
    #[tokio::test(start_paused = true)]
    async fn who_stays_after_his_input_is_told_that_it_was_passed_on() {
        let (mut client, command) = sent_input(true).await;
        let answer = async move {
            let mut answer = Vec::new();
            while !answer.windows(7).any(|word| word == b"Success") {
                assert!(client.read_buf(&mut answer).await.unwrap() > 0, "{answer:?}");
            }
        };
        let both = async { tokio::join!(feed_a_program_that_never_ends(command, Leaving::DetachesAfterInput), answer) };
        tokio::time::timeout(std::time::Duration::from_secs(3600), both).await.unwrap();
    }

    async fn sent_input(last: bool) -> (tokio::io::DuplexStream, RemoteCommand) {
        let (mut client, server) = tokio::io::duplex(1 << 20);
        let (mut encoder, mut sent) = (Encoder::default(), BytesMut::new());
        for (stream, kind) in [(1, "error"), (3, "stdin")] {
            let headers = Headers(vec![("streamtype".into(), kind.into())]);
            encoder.write(&Frame::SynStream { stream, headers, last: false }, &mut sent);
        }
        encoder.write(&Frame::Data { stream: 3, bytes: Bytes::from(vec![7; 200_000]), last }, &mut sent);
        client.write_all(&sent).await.unwrap();
        let wanted = Streams { stdin: true, stdout: false, stderr: false, tty: false };
        (client, RemoteCommand::open(server, Protocol::SpdyCommand, wanted).await.unwrap())
    }

    async fn feed_a_program_that_never_ends(command: RemoteCommand, leaving: Leaving) {
        let (input, mut program) = tokio::io::duplex(10);
        let process = Process { stdin: Some(Box::new(input)), stdout: None, stderr: None, terminal: None, exit: Box::pin(pending()) };
        let mut read = Vec::new();
        let ((), count) = tokio::join!(relay(command, process, Vec::new(), leaving), program.read_to_end(&mut read));
        assert_eq!(count.unwrap(), 200_000);
    }
}
