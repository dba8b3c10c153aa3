//! Server and agent processes that can be killed and restarted on the same data directory. A
//! process is killed when its handle is dropped.

use std::{
    ffi::OsString,
    fs::{self, OpenOptions},
    net::TcpListener,
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Command as BlockingCommand, Stdio},
};

use anyhow::{Context, Result, bail, ensure};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, ChildStdout, Command},
};

use crate::{AgentMode, Options, wait::STALL_TIMEOUT};

/// Ports for a server that must restart at the same address. They are below the ephemeral range, so
/// no client takes one in between.
const FIXED_PORTS: std::ops::Range<u16> = 21_000..22_000;

/// Starts the processes of a run.
pub struct Launcher {
    options: Options,
    /// The server's fixed address, if the agent is a separate process.
    address: Option<String>,
}

impl Launcher {
    /// Creates a launcher and imports the image.
    ///
    /// # Errors
    ///
    /// Fails if no port is free or the import fails.
    pub fn new(options: &Options, agent: AgentMode) -> Result<Self> {
        let try_bind = |port| {
            TcpListener::bind(("127.0.0.1", port)).and_then(|listener| listener.local_addr()).ok()
        };
        let address = match agent {
            AgentMode::InServer => None,
            AgentMode::Separate => Some(
                FIXED_PORTS.into_iter().find_map(try_bind).context("no port is free")?.to_string(),
            ),
        };
        let launcher = Launcher { options: options.clone(), address };
        launcher.run_command(&[
            "image".into(),
            "import".into(),
            "--data-dir".into(),
            launcher.node_data_dir().into(),
            (&options.image).into(),
        ])?;
        Ok(launcher)
    }

    /// The data directory in which containers run.
    pub fn node_data_dir(&self) -> PathBuf {
        if self.address.is_some() {
            self.options.directory.join("agent")
        } else {
            self.options.data_dir()
        }
    }

    /// Starts a server without waiting for it to be ready.
    pub fn spawn_server(
        &self,
        environment: impl IntoIterator<Item = (&'static str, OsString)>,
    ) -> Result<Process> {
        let mut command = Command::new(&self.options.program);
        command
            .args([
                "server",
                "--listen",
                self.address.as_deref().unwrap_or("127.0.0.1:0"),
                "--data-dir",
            ])
            .arg(self.options.data_dir());
        command.args(self.address.as_ref().map(|_| "--no-agent")).envs(environment);
        Process::spawn("server", command, &self.options.directory)
    }

    /// Starts an agent for the running server without waiting for it to be ready. Returns `None` if
    /// the agent runs inside the server.
    pub fn spawn_agent(&self) -> Result<Option<Process>> {
        let Some(address) = &self.address else { return Ok(None) };
        let token = self.options.directory.join("token");
        if !token.exists() {
            fs::write(
                &token,
                self.run_command(&[
                    "token".into(),
                    "create".into(),
                    "--data-dir".into(),
                    self.options.data_dir().into(),
                ])?,
            )?;
        }
        let mut command = Command::new(&self.options.program);
        command
            .args([
                "agent",
                "--node-name=apart",
                "--port=0",
                &format!("--server=https://{address}"),
                "--token-file",
            ])
            .arg(token);
        command.arg("--data-dir").arg(self.node_data_dir());
        Process::spawn("agent", command, &self.options.directory).map(Some)
    }

    /// Returns a client for the server, which must be ready.
    pub async fn client(&self) -> Result<kube::Client> {
        connect(&self.options.data_dir().join("kubeconfig")).await
    }

    fn run_command(&self, arguments: &[OsString]) -> Result<Vec<u8>> {
        let program = &self.options.program;
        let output = BlockingCommand::new(program)
            .args(arguments)
            .output()
            .with_context(|| format!("failed to run {}", program.display()))?;
        ensure!(
            output.status.success(),
            "{arguments:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(output.stdout)
    }
}

/// Returns a client for the kubeconfig at `path`.
pub async fn connect(path: &Path) -> Result<kube::Client> {
    let kubeconfig = kube::config::Kubeconfig::read_from(path)?;
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await?;
    Ok(kube::Client::try_from(config)?)
}

/// A running server or agent.
pub struct Process {
    name: &'static str,
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Process {
    /// Starts `command`, and appends its log to `NAME.log` in `directory`.
    pub fn spawn(name: &'static str, mut command: Command, directory: &Path) -> Result<Self> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(directory.join(format!("{name}.log")))?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).kill_on_drop(true);
        let mut child = command.spawn().with_context(|| {
            format!("failed to start {}", command.as_std().get_program().display())
        })?;
        let output = BufReader::new(child.stdout.take().context("stdout is not piped")?);
        Ok(Process { name, child, output })
    }

    /// Waits for the process to report that it is ready.
    ///
    /// # Errors
    ///
    /// Fails on a timeout or if the process exits first.
    pub async fn wait_ready(&mut self) -> Result<()> {
        let name = self.name;
        let mut line = String::new();
        tokio::time::timeout(STALL_TIMEOUT, self.output.read_line(&mut line))
            .await
            .with_context(|| format!("timed out waiting for the {name} to become ready"))??;
        if !line.starts_with("ready: ") {
            bail!("the {name} exited before it was ready: {}", self.child.wait().await?);
        }
        Ok(())
    }

    /// Returns the process ID.
    ///
    /// # Errors
    ///
    /// Fails if the process has already been reaped.
    pub fn pid(&self) -> Result<u32> {
        self.child.id().with_context(|| format!("the {} exited unexpectedly", self.name))
    }

    /// Waits for the process to be killed by SIGKILL.
    ///
    /// # Errors
    ///
    /// Fails if it exits in any other way.
    pub async fn wait_killed(&mut self) -> Result<()> {
        let status = self.child.wait().await?;
        ensure!(status.signal() == Some(libc::SIGKILL), "the {} exited with {status}", self.name);
        Ok(())
    }

    /// Sends SIGKILL and waits for the exit.
    ///
    /// # Errors
    ///
    /// Fails if the process had already exited.
    pub async fn kill(mut self) -> Result<()> {
        self.child.start_kill()?;
        self.wait_killed().await
    }

    /// Sends SIGTERM and waits for the exit.
    ///
    /// # Errors
    ///
    /// Fails unless the process exits successfully.
    pub async fn stop(mut self) -> Result<()> {
        nix::sys::signal::kill(
            nix::unistd::Pid::from_raw(self.pid()?.cast_signed()),
            nix::sys::signal::Signal::SIGTERM,
        )?;
        let status = self.child.wait().await?;
        ensure!(status.success(), "the {} exited with {status} after SIGTERM", self.name);
        Ok(())
    }
}
