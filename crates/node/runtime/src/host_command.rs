//! Runs a tool as the user who started this process, outside the rootless namespaces.
//!
//! Inside them a tool sees itself as root, so it would use root's files, and D-Bus would reject it.
//! The host spawner was started before they were entered. It forks a process that runs the tool and
//! reports its status.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek, Write},
    os::{
        fd::AsFd,
        unix::{net::UnixStream, process::ExitStatusExt},
    },
    process::{Command, ExitStatus, Output},
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::{Access, MemfdFlags, access, memfd_create},
    io::{Errno, retry_on_intr},
    process::{Signal, kill_current_process_group},
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{host::process::pidfd_open, linux::shims::spawner, shim::protocol::HOST_COMMAND};

/// How much of each stream is read back.
const MAX_OUTPUT_BYTES: u64 = 64 << 20;

/// A program from `PATH`, which gets this process's variables and working directory.
pub struct HostCommand {
    request: Request,
    input: Vec<u8>,
    stdout: Option<File>,
}

/// The first line on the socket. The spawner has no variables of its own.
#[derive(Serialize, Deserialize)]
struct Request {
    program: String,
    arguments: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
    /// `None` if this process's has been deleted.
    directory: Option<OsString>,
}

/// The raw wait status, or the `errno` with which the program could not be started.
type Response = Result<i32, i32>;

impl Request {
    fn into_command(self, [stdin, stdout, stderr]: [File; 3]) -> Command {
        let mut command = Command::new(self.program);
        // System services have no HOME, and tools look for their configuration there.
        command.envs(std::env::home_dir().map(|home| ("HOME", home)));
        command.args(self.arguments).envs(self.variables);
        // After `su`, the user may not be allowed to enter it again.
        if let Some(directory) = self.directory.filter(|path| access(path, Access::EXEC_OK).is_ok())
        {
            command.current_dir(directory);
        }
        command.stdin(stdin).stdout(stdout).stderr(stderr);
        command
    }
}

impl HostCommand {
    /// Prepares a command with an empty input.
    pub fn new(program: &str, arguments: &[impl AsRef<OsStr>]) -> Self {
        let request = Request {
            program: program.to_owned(),
            arguments: arguments.iter().map(OsString::from).collect(),
            variables: std::env::vars_os().collect(),
            directory: std::env::current_dir().ok().map(OsString::from),
        };
        Self { request, input: Vec::new(), stdout: None }
    }

    /// Sets what the program reads from stdin.
    pub fn with_input(self, input: &[u8]) -> Self {
        Self { input: input.to_vec(), ..self }
    }

    /// Sends stdout to `file` instead of capturing it.
    pub fn with_stdout(self, file: File) -> Self {
        Self { stdout: Some(file), ..self }
    }

    /// Runs the program and returns what it printed. Dropping the future kills it.
    ///
    /// # Errors
    ///
    /// Fails if the program cannot be started or prints more than 64 MiB, or if the host spawner
    /// was killed.
    pub async fn output(self) -> io::Result<Output> {
        // Unlike with pipes, nothing waits for a daemon that the program leaves behind.
        let [mut stdin, stdout, stderr] = [create_buffer()?, create_buffer()?, create_buffer()?];
        stdin.write_all(&self.input)?;
        stdin.rewind()?;
        let streams = [stdin, self.stdout.unwrap_or(stdout.try_clone()?), stderr.try_clone()?];
        let status = run(self.request, streams).await?;
        Ok(Output { status, stdout: read_buffer(stdout)?, stderr: read_buffer(stderr)? })
    }

    /// Like [`Self::output`], but blocks the calling thread.
    pub fn wait_for_output(self) -> io::Result<Output> {
        // The caller may be on a runtime's thread, where another runtime cannot run.
        let thread = std::thread::spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(self.output())
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

async fn run(request: Request, streams: [File; 3]) -> io::Result<ExitStatus> {
    let (socket, spawner_end) = UnixStream::pair()?;
    let [stdin, stdout, stderr] = streams.each_ref().map(File::as_fd);
    if !spawner::send_outside(&[HOST_COMMAND], &[spawner_end.as_fd(), stdin, stdout, stderr])? {
        let command = request.into_command(streams);
        return tokio::process::Command::from(command).kill_on_drop(true).status().await;
    }
    drop(spawner_end);
    socket.set_nonblocking(true)?;
    let mut socket = tokio::net::UnixStream::from_std(socket)?;
    socket.write_all((serde_json::to_string(&request)? + "\n").as_bytes()).await?;
    let mut response = Vec::new();
    socket.read_to_end(&mut response).await?;
    let response: Response = serde_json::from_slice(&response)?;
    response.map(ExitStatus::from_raw).map_err(io::Error::from_raw_os_error)
}

fn create_buffer() -> io::Result<File> {
    Ok(memfd_create("host-command", MemfdFlags::CLOEXEC)?.into())
}

fn read_buffer(mut buffer: File) -> io::Result<Vec<u8>> {
    if buffer.metadata()?.len() > MAX_OUTPUT_BYTES {
        return Err(io::Error::other(format!("printed more than {} MiB", MAX_OUTPUT_BYTES >> 20)));
    }
    let mut bytes = Vec::new();
    buffer.rewind()?;
    buffer.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Serves one [`HostCommand`], in a child of the spawner that leads its own process group.
pub(crate) fn serve(socket: &File, streams: [File; 3]) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new(socket).read_line(&mut line)?;
    let request: Request = serde_json::from_str(&line)?;
    let response: Response = match supervise(request.into_command(streams), socket) {
        Ok(status) => Ok(status.into_raw()),
        Err(error) => Err(Errno::from_io_error(&error).unwrap_or(Errno::INVAL).raw_os_error()),
    };
    Ok(serde_json::to_writer(socket, &response)?)
}

fn supervise(mut command: Command, client: &File) -> io::Result<ExitStatus> {
    let mut child = command.spawn()?;
    let exit = pidfd_open(child.id() as i32)?;
    let mut events = [PollFd::new(client, PollFlags::IN), PollFd::new(&exit, PollFlags::IN)];
    retry_on_intr(|| poll(&mut events, None))?;
    // The client sends nothing after its request, so any event means that it has gone.
    if !events[0].revents().is_empty() {
        kill_current_process_group(Signal::KILL)?;
    }
    child.wait()
}
