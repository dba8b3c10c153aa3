//! Fake commands for `exec` in a scripted container, connected to in-memory streams.

use std::sync::Arc;

use parking_lot::Mutex;
use piecework_runtime::{Error, ExecSpec, Input, Output, Process, Terminal};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    sync::oneshot,
};

/// The buffer size of each stream.
const STREAM_BYTES: usize = 4096;

/// Runs `echo ARGS`, `warn ARGS` (prints to stderr), `cat` or `exit CODE`. Any other command is not
/// found.
pub(super) fn run(spec: &ExecSpec) -> Result<Process, Error> {
    let args: Vec<&str> = spec.args.iter().map(String::as_str).collect();
    let (stdin, input) = duplex(STREAM_BYTES);
    let (stdout, mut output) = duplex(STREAM_BYTES);
    let (stderr, mut errors) = duplex(STREAM_BYTES);
    let (exit, exited) = oneshot::channel();
    let terminal = RecordingTerminal::default();
    let recorded_resizes = terminal.clone();
    let line = format!("{}\n", args.get(1..).unwrap_or_default().join(" "));
    match args.as_slice() {
        ["echo", ..] => tokio::spawn(async move {
            let _ = output.write_all(line.as_bytes()).await;
            drop((output, errors));
            let _ = exit.send(0);
        }),
        ["warn", ..] => tokio::spawn(async move {
            let _ = errors.write_all(line.as_bytes()).await;
            drop((output, errors));
            let _ = exit.send(0);
        }),
        ["cat"] => tokio::spawn(async move {
            copy(input, &mut output).await;
            let _ = output.write_all(recorded_resizes.format_sizes().as_bytes()).await;
            drop((output, errors));
            let _ = exit.send(0);
        }),
        ["exit", code] => {
            let code = code.parse().unwrap_or(2);
            tokio::spawn(async move {
                drop((output, errors));
                let _ = exit.send(code);
            })
        }
        _ => {
            return Err(Error::Failed(format!(
                "exec: {:?}: executable file not found in $PATH",
                args.first().unwrap_or(&"")
            )));
        }
    };
    Ok(Process {
        stdin: spec.stdin.then(|| Box::new(stdin) as Input),
        stdout: Some(Box::new(stdout)),
        stderr: (!spec.tty).then(|| Box::new(stderr) as Output),
        terminal: spec.tty.then(|| Box::new(terminal) as Box<dyn Terminal>),
        exit: Box::pin(async move {
            exited.await.map_err(|_| {
                Error::Failed("the scripted command was dropped without an exit code".into())
            })
        }),
    })
}

/// Returns a stream whose peer echoes everything.
pub(super) fn spawn_echo_peer() -> DuplexStream {
    let (client, server) = duplex(STREAM_BYTES);
    tokio::spawn(async move {
        let (read, mut write) = tokio::io::split(server);
        copy(read, &mut write).await;
        let _ = write.shutdown().await;
    });
    client
}

async fn copy(
    mut from: impl tokio::io::AsyncRead + Unpin,
    to: &mut (impl tokio::io::AsyncWrite + Unpin),
) {
    let mut buffer = [0; STREAM_BYTES];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        if to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}

/// A terminal that records its resizes.
#[derive(Debug, Clone, Default)]
struct RecordingTerminal(Arc<Mutex<Vec<(u16, u16)>>>);

impl RecordingTerminal {
    fn format_sizes(&self) -> String {
        let sizes = self.0.lock();
        sizes.iter().map(|(columns, rows)| format!("{columns}x{rows}\n")).collect()
    }
}

impl Terminal for RecordingTerminal {
    fn resize(&self, columns: u16, rows: u16) -> Result<(), Error> {
        self.0.lock().push((columns, rows));
        Ok(())
    }
}
