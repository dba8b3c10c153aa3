//! Runs a tool as the user who started this process, outside the rootless namespaces.
//!
//! Inside them a tool sees itself as root, and so would use root's files. The host spawner was
//! started before they were entered. It forks a process that runs the tool and reports its status.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, BufRead, BufReader},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{net::UnixStream, process::ExitStatusExt},
    },
    process::{Command, ExitStatus, Stdio},
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    io::retry_on_intr,
    process::{Signal, kill_current_process_group},
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{host::process::pidfd_open, linux::shims::spawner, shim::protocol::HOST_COMMAND};

/// The first line on the socket. The spawner has no variables of its own.
#[derive(Serialize, Deserialize)]
struct Request {
    program: String,
    arguments: Vec<String>,
    variables: Vec<(OsString, OsString)>,
}

/// The raw wait status, or why the program could not be started.
type Response = Result<i32, String>;

impl Request {
    fn into_command(self, stdout: OwnedFd, stderr: OwnedFd) -> Command {
        let mut command = Command::new(self.program);
        command.args(self.arguments).envs(self.variables);
        command.stdin(Stdio::null()).stdout(stdout).stderr(stderr);
        command
    }
}

/// Runs `program` from `PATH` with this process's variables. Dropping the future kills it.
///
/// # Errors
///
/// Fails if the program cannot be started, or if the host spawner was killed.
pub async fn run(
    program: &str,
    arguments: &[&str],
    stdout: &File,
    stderr: &File,
) -> io::Result<ExitStatus> {
    let request = Request {
        program: program.to_owned(),
        arguments: arguments.iter().map(ToString::to_string).collect(),
        variables: std::env::vars_os().collect(),
    };
    let (socket, spawner_end) = UnixStream::pair()?;
    let descriptors = [spawner_end.as_fd(), stdout.as_fd(), stderr.as_fd()];
    if !spawner::send_outside(&[HOST_COMMAND], &descriptors)? {
        let command = request.into_command(stdout.try_clone()?.into(), stderr.try_clone()?.into());
        return tokio::process::Command::from(command).kill_on_drop(true).status().await;
    }
    drop(spawner_end);
    socket.set_nonblocking(true)?;
    let mut socket = tokio::net::UnixStream::from_std(socket)?;
    socket.write_all((serde_json::to_string(&request)? + "\n").as_bytes()).await?;
    let mut response = Vec::new();
    socket.read_to_end(&mut response).await?;
    let response: Response = serde_json::from_slice(&response)?;
    response.map(ExitStatus::from_raw).map_err(io::Error::other)
}

/// Serves one [`run`], in a child of the spawner that leads its own process group.
pub(crate) fn serve(socket: &File, stdout: OwnedFd, stderr: OwnedFd) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new(socket).read_line(&mut line)?;
    let request: Request = serde_json::from_str(&line)?;
    let status = supervise(request.into_command(stdout, stderr), socket);
    let response: Response = status.map(ExitStatus::into_raw).map_err(|error| error.to_string());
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
