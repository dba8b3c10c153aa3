//! The programs that can be executed in a scripted container.
//!
//! In: a command. Out: streams of this process's memory. Never: a real program.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::oneshot;

use piecework_runtime::{Error, ExecSpec, Input, Output, Process, Terminal};

/// Bytes that a stream holds.
const STREAM_BYTES: usize = 4096;

/// `echo WORDS`, `warn WORDS` (on standard error), `cat`, `exit CODE`; nothing else is found.
pub(super) fn run(spec: &ExecSpec) -> Result<Process, Error> {
    let words: Vec<&str> = spec.args.iter().map(String::as_str).collect();
    let (stdin, input) = duplex(STREAM_BYTES);
    let (stdout, mut output) = duplex(STREAM_BYTES);
    let (stderr, mut errors) = duplex(STREAM_BYTES);
    let (exit, exited) = oneshot::channel();
    let sizes = Sizes::default();
    let resized = sizes.clone();
    let line = format!("{}\n", words.get(1..).unwrap_or_default().join(" "));
    match words.as_slice() {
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
            let _ = output.write_all(resized.text().as_bytes()).await;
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
        _ => return Err(Error::Failed(format!("exec: {:?}: executable file not found in $PATH", words.first().unwrap_or(&"")))),
    };
    Ok(Process {
        stdin: spec.stdin.then(|| Box::new(stdin) as Input),
        stdout: Some(Box::new(stdout)),
        stderr: (!spec.tty).then(|| Box::new(stderr) as Output),
        terminal: spec.tty.then(|| Box::new(sizes) as Box<dyn Terminal>),
        exit: Box::pin(async move { exited.await.map_err(|_| Error::Failed("a scripted program vanished".into())) }),
    })
}

/// A socket whose other end sends everything back.
pub(super) fn echo() -> DuplexStream {
    let (near, far) = duplex(STREAM_BYTES);
    tokio::spawn(async move {
        let (read, mut write) = tokio::io::split(far);
        copy(read, &mut write).await;
        let _ = write.shutdown().await;
    });
    near
}

async fn copy(mut from: impl tokio::io::AsyncRead + Unpin, to: &mut (impl tokio::io::AsyncWrite + Unpin)) {
    let mut buffer = [0; STREAM_BYTES];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        if to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}

/// Remembers the sizes that a terminal was given.
#[derive(Debug, Clone, Default)]
struct Sizes(Arc<Mutex<Vec<(u16, u16)>>>);

impl Sizes {
    fn text(&self) -> String {
        let sizes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        sizes.iter().map(|(columns, rows)| format!("{columns}x{rows}\n")).collect()
    }
}

impl Terminal for Sizes {
    fn resize(&self, columns: u16, rows: u16) -> Result<(), Error> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push((columns, rows));
        Ok(())
    }
}
