//! Joining a container's own program, from the agent's side.
//!
//! In: a container whose shim listens. Out: the program's streams, as long as the caller keeps them. Never: ends the program; a copy of its
//! output that the caller does not read (the shim is held up, and drops who stalls).

use std::{
    fs::File,
    io,
    os::{
        fd::AsFd,
        unix::{fs::OpenOptionsExt, net::UnixStream as StdUnixStream},
    },
    sync::Arc,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    net::{UnixStream, unix::OwnedReadHalf, unix::OwnedWriteHalf},
    sync::{oneshot, watch},
};

use crate::{
    Error, Input, Output, Process, Terminal,
    attach_frames::{self, Kind},
    error::Context as _,
    linux::{Shared, state::records},
};

/// Bytes of one direction between the shim and who is attached.
const STREAM_BYTES: usize = 64 * 1024;

/// Connects to the shim.
pub(crate) async fn start(shared: Arc<Shared>, id: &str, stdin: bool) -> Result<Process, Error> {
    let step = || "attach to a container".into();
    let wanted = id.to_owned();
    let (socket, tty) = crate::linux::blocking(move || {
        let place = shared.place(&wanted)?;
        let directory = File::options().read(true).custom_flags(libc::O_PATH | libc::O_DIRECTORY).open(&place.directory).context(step)?;
        match StdUnixStream::connect(records::attach_socket(directory.as_fd())) {
            // Its shim has not come so far, or has ended.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
                Err(Error::NotFound(wanted))
            }
            result => Ok((result.context(step)?, place.intent.spec.tty)),
        }
    })
    .await?;
    socket.set_nonblocking(true).context(step)?;
    let (read, mut write) = UnixStream::from_std(socket).context(step)?.into_split();
    let (input, input_end) = duplex(STREAM_BYTES);
    let (output, output_end) = duplex(STREAM_BYTES);
    let (errors, errors_end) = duplex(STREAM_BYTES);
    let (size, sizes) = watch::channel((0, 0));
    let (mut ended, end) = oneshot::channel();
    tokio::spawn(async move {
        let sending = send(&mut write, stdin.then_some(input_end), sizes);
        let receiving = receive(read, output_end, errors_end);
        tokio::pin!(sending, receiving);
        let mut sends = true;
        let result = loop {
            tokio::select! {
                biased;
                // Who leaves is heard out before.
                () = ended.closed(), if !sends => return,
                result = &mut receiving => break result,
                // Without it there is still output; a broken connection shows there too.
                _ = &mut sending, if sends => sends = false,
            }
        };
        let _ = ended.send(result);
    });
    Ok(Process {
        stdin: stdin.then(|| Box::new(input) as Input),
        stdout: Some(Box::new(output)),
        stderr: (!tty).then(|| Box::new(errors) as Output),
        terminal: tty.then(|| Box::new(Sizes(size)) as Box<dyn Terminal>),
        exit: Box::pin(async move {
            match end.await {
                Ok(Ok(())) => Ok(0),
                Ok(Err(error)) => Err(error).context(|| "read a container's output".into()),
                Err(_) => Err(Error::Failed("the task that reads a container's output ended".into())),
            }
        }),
    })
}

struct Sizes(watch::Sender<(u16, u16)>);

impl Terminal for Sizes {
    fn resize(&self, columns: u16, rows: u16) -> Result<(), Error> {
        self.0.send_replace((columns, rows));
        Ok(())
    }
}

/// Until the program has ended: all output was passed on then.
async fn receive(mut from: OwnedReadHalf, output: DuplexStream, errors: DuplexStream) -> io::Result<()> {
    // A stream that nobody reads is discarded.
    let (mut output, mut errors) = (Some(output), Some(errors));
    let mut pending = Vec::new();
    loop {
        while let Some((kind, bytes)) = attach_frames::decode(&mut pending).map_err(io::Error::other)? {
            let to = match kind {
                Kind::Stdout => &mut output,
                Kind::Stderr => &mut errors,
                Kind::Ended => return Ok(()),
                _ => continue,
            };
            if let Some(stream) = to
                && stream.write_all(&bytes).await.is_err()
            {
                *to = None;
            }
        }
        if from.read_buf(&mut pending).await? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the container's shim has ended, or turned this client away"));
        }
    }
}

/// Until there is nothing more to send, or no way. `to` stays open: by its end the shim knows that this client has left.
async fn send(to: &mut OwnedWriteHalf, input: Option<DuplexStream>, mut sizes: watch::Receiver<(u16, u16)>) -> io::Result<()> {
    let mut frames = Vec::new();
    let mut buffer = vec![0; STREAM_BYTES];
    let mut input = input;
    if input.is_some() {
        attach_frames::encode(&mut frames, Kind::Input, &[]);
    }
    let mut sized = true;
    loop {
        to.write_all(&frames).await?;
        frames.clear();
        if input.is_none() && !sized {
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
            changed = sizes.changed(), if sized => match changed {
                Ok(()) => {
                    let (columns, rows) = *sizes.borrow_and_update();
                    attach_frames::encode(&mut frames, Kind::Size, &attach_frames::size(columns, rows));
                }
                Err(_) => sized = false,
            },
            count = read => match count {
                Ok(count @ 1..) => attach_frames::encode(&mut frames, Kind::Stdin, &buffer[..count]),
                Ok(0) | Err(_) => {
                    input = None;
                    attach_frames::encode(&mut frames, Kind::StdinEnd, &[]);
                }
            },
        }
    }
}
