//! The agent side of attaching to a container's main process.
//!
//! Detaching terminates only a command whose input has not ended. Buffers are bounded: a slow
//! reader applies backpressure to the shim, which disconnects stalled clients.

use std::{
    fs::File,
    io,
    os::{
        fd::AsFd,
        unix::{fs::OpenOptionsExt, net::UnixStream as StdUnixStream},
    },
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex},
    net::{
        UnixStream,
        unix::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{oneshot, watch},
};

use crate::{
    Error, Input, Output, Process, Terminal,
    attach_frames::{self, FrameKind},
    error::Context as _,
    linux::RuntimeState,
    state::records,
};

/// Buffer size per stream.
const STREAM_BYTES: usize = 64 * 1024;

/// Connects to the shim.
pub(crate) async fn start(
    shared: Arc<RuntimeState>,
    id: &str,
    stdin: bool,
) -> Result<Process, Error> {
    let step = || "attach to a container".into();
    let container_id = id.to_owned();
    let (socket, tty, needs_all_input) = crate::linux::run_blocking(move || {
        let container = shared.find_container(&container_id)?;
        let directory = File::options()
            .read(true)
            .custom_flags(libc::O_PATH | libc::O_DIRECTORY)
            .open(&container.directory)
            .context(step)?;
        let spec = &container.intent.spec;
        match StdUnixStream::connect(records::attach_socket_path(directory.as_fd())) {
            // The shim is not listening yet or has exited.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
                ) =>
            {
                Err(Error::NotFound(container_id))
            }
            result => Ok((result.context(step)?, spec.tty, spec.needs_all_input())),
        }
    })
    .await?;
    socket.set_nonblocking(true).context(step)?;
    let (read, mut write) = UnixStream::from_std(socket).context(step)?.into_split();
    let (input, input_end) = duplex(STREAM_BYTES);
    let may_end = Arc::new(AtomicBool::new(!needs_all_input));
    let input = AttachedInput { pipe: input, may_end: Arc::clone(&may_end) };
    let (stdout, stdout_end) = duplex(STREAM_BYTES);
    let (stderr, stderr_end) = duplex(STREAM_BYTES);
    let (size, sizes) = watch::channel((0, 0));
    let (mut exit_sender, exit_receiver) = oneshot::channel();
    tokio::spawn(async move {
        let sending = send(&mut write, stdin.then_some(input_end), &may_end, sizes);
        let receiving = receive(read, stdout_end, stderr_end);
        tokio::pin!(sending, receiving);
        let mut is_sending = true;
        let result = loop {
            tokio::select! {
                biased;
                // Flush pending input before detaching.
                () = exit_sender.closed(), if !is_sending => return,
                result = &mut receiving => break result,
                // Keep receiving after a send error. The receiver also detects a broken connection.
                _ = &mut sending, if is_sending => is_sending = false,
            }
        };
        let _ = exit_sender.send(result);
    });
    Ok(Process {
        stdin: stdin.then(|| Box::new(input) as Input),
        stdout: Some(Box::new(stdout)),
        stderr: (!tty).then(|| Box::new(stderr) as Output),
        terminal: tty.then(|| Box::new(AttachedTerminal(size)) as Box<dyn Terminal>),
        exit: Box::pin(async move {
            match exit_receiver.await {
                Ok(Ok(())) => Ok(0),
                Ok(Err(error)) => Err(error).context(|| "read a container's output".into()),
                Err(_) => Err(Error::Failed("the attach task exited unexpectedly".into())),
            }
        }),
    })
}

/// Tells a shutdown from a drop, which look the same at the other end of the pipe.
struct AttachedInput {
    pipe: DuplexStream,
    may_end: Arc<AtomicBool>,
}

impl AsyncWrite for AttachedInput {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.may_end.store(true, SeqCst);
        Pin::new(&mut self.pipe).poll_shutdown(context)
    }
}

struct AttachedTerminal(watch::Sender<(u16, u16)>);

impl Terminal for AttachedTerminal {
    fn resize(&self, columns: u16, rows: u16) -> Result<(), Error> {
        self.0.send_replace((columns, rows));
        Ok(())
    }
}

/// Forwards output until the container exits.
async fn receive(
    mut reader: OwnedReadHalf,
    stdout: DuplexStream,
    stderr: DuplexStream,
) -> io::Result<()> {
    // Output is discarded once its reader is gone.
    let mut stdout = Some(stdout);
    let mut stderr = Some(stderr);
    let mut pending = Vec::new();
    loop {
        while let Some((kind, bytes)) =
            attach_frames::decode(&mut pending).map_err(io::Error::other)?
        {
            let writer = match kind {
                FrameKind::Stdout => &mut stdout,
                FrameKind::Stderr => &mut stderr,
                FrameKind::Exited => return Ok(()),
                _ => continue,
            };
            if let Some(stream) = writer
                && stream.write_all(&bytes).await.is_err()
            {
                *writer = None;
            }
        }
        if reader.read_buf(&mut pending).await? == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the container's shim exited or disconnected this client",
            ));
        }
    }
}

/// Forwards stdin and resizes until both end or a write fails. `writer` stays open because the shim
/// treats EOF as a detach.
async fn send(
    writer: &mut OwnedWriteHalf,
    input: Option<DuplexStream>,
    may_end: &AtomicBool,
    mut sizes: watch::Receiver<(u16, u16)>,
) -> io::Result<()> {
    let mut frames = Vec::new();
    let mut buffer = vec![0; STREAM_BYTES];
    let mut input = input;
    if input.is_some() {
        attach_frames::encode(&mut frames, FrameKind::Input, &[]);
    }
    let mut resizable = true;
    loop {
        writer.write_all(&frames).await?;
        frames.clear();
        if input.is_none() && !resizable {
            return Ok(());
        }
        let read = async {
            match &mut input {
                Some(input) => input.read(&mut buffer).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = sizes.changed(), if resizable => match changed {
                Ok(()) => {
                    let (columns, rows) = *sizes.borrow_and_update();
                    attach_frames::encode(
                        &mut frames,
                        FrameKind::Size,
                        &attach_frames::encode_size(columns, rows)
                    );
                }
                Err(_) => resizable = false,
            },
            count = read => match count {
                Ok(count @ 1..) => attach_frames::encode(
                    &mut frames,
                    FrameKind::Stdin,
                    &buffer[..count]
                ),
                _ if !may_end.load(SeqCst) => return Ok(()),
                Ok(0) | Err(_) => {
                    input = None;
                    attach_frames::encode(&mut frames, FrameKind::StdinEnd, &[]);
                }
            },
        }
    }
}
