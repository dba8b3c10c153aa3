//! A server or an agent as a process that can be killed and started again over the same data.
//!
//! In: binary and data directory. Out: a process that is ready; clients. Never: outlives its owner.

use std::{
    ffi::OsString,
    fs::{self, OpenOptions},
    net::TcpListener,
    os::unix::process::ExitStatusExt,
    path::PathBuf,
    process::{Command as BlockingCommand, Stdio},
};

use anyhow::{Context, Result, bail, ensure};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, ChildStdout, Command},
};

use crate::{Agent, Options, wait::STUCK};

/// For a server that has to come back at the same address: the kernel gives none of these to a client meanwhile.
const FIXED_PORTS: std::ops::Range<u16> = 21_000..22_000;

/// How the processes of a run are started.
pub struct Launcher {
    options: Options,
    /// Where an agent that is apart finds the server.
    address: Option<String>,
}

impl Launcher {
    /// Imports the image.
    pub fn new(options: &Options, agent: Agent) -> Result<Self> {
        let free = |port| TcpListener::bind(("127.0.0.1", port)).and_then(|listener| listener.local_addr()).ok();
        let address = match agent {
            Agent::InServer => None,
            Agent::Apart => Some(FIXED_PORTS.into_iter().find_map(free).context("no port is free")?.to_string()),
        };
        let launcher = Launcher { options: options.clone(), address };
        launcher.output(&["image".into(), "import".into(), "--data-dir".into(), launcher.node_data().into(), (&options.image).into()])?;
        Ok(launcher)
    }

    /// The data directory in which containers run.
    pub fn node_data(&self) -> PathBuf {
        if self.address.is_some() { self.options.directory.join("agent") } else { self.options.data() }
    }

    /// Does not wait until it is ready.
    pub fn server(&self, environment: impl IntoIterator<Item = (&'static str, OsString)>) -> Result<Process> {
        let mut command = Command::new(&self.options.program);
        command.args(["server", "--listen", self.address.as_deref().unwrap_or("127.0.0.1:0"), "--data-dir"]).arg(self.options.data());
        command.args(self.address.as_ref().map(|_| "--no-agent")).envs(environment);
        self.spawn("server", command)
    }

    /// For a server that runs; None if that has its own. Does not wait until it is ready.
    pub fn agent(&self) -> Result<Option<Process>> {
        let Some(address) = &self.address else { return Ok(None) };
        let token = self.options.directory.join("token");
        if !token.exists() {
            fs::write(&token, self.output(&["token".into(), "create".into(), "--data-dir".into(), self.options.data().into()])?)?;
        }
        let mut command = Command::new(&self.options.program);
        command.args(["agent", "--node-name=apart", "--port=0", &format!("--server=https://{address}"), "--token-file"]).arg(token);
        command.arg("--data-dir").arg(self.node_data());
        self.spawn("agent", command).map(Some)
    }

    /// Of a server that is ready.
    pub async fn client(&self) -> Result<kube::Client> {
        let path = self.options.data().join("kubeconfig");
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let config = kube::Config::from_custom_kubeconfig(kube::config::Kubeconfig::from_yaml(&text)?, &Default::default()).await?;
        Ok(kube::Client::try_from(config)?)
    }

    fn spawn(&self, name: &'static str, mut command: Command) -> Result<Process> {
        let log = OpenOptions::new().create(true).append(true).open(self.options.directory.join(format!("{name}.log")))?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).kill_on_drop(true);
        let mut child = command.spawn().with_context(|| format!("start {}", self.options.program.display()))?;
        let output = BufReader::new(child.stdout.take().context("a process has an output")?);
        Ok(Process { name, child, output })
    }

    fn output(&self, arguments: &[OsString]) -> Result<Vec<u8>> {
        let program = &self.options.program;
        let output = BlockingCommand::new(program).args(arguments).output().with_context(|| format!("run {}", program.display()))?;
        ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }
}

pub struct Process {
    name: &'static str,
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Process {
    /// Returns when it says that it is ready. An end before that is an error.
    pub async fn ready(&mut self) -> Result<()> {
        let (name, mut line) = (self.name, String::new());
        tokio::time::timeout(STUCK, self.output.read_line(&mut line))
            .await
            .with_context(|| format!("the {name} does not become ready"))??;
        if !line.starts_with("ready: ") {
            bail!("the {name} ended before it was ready: {}", self.child.wait().await?);
        }
        Ok(())
    }

    pub fn pid(&self) -> Result<u32> {
        self.child.id().with_context(|| format!("the {} has ended by itself", self.name))
    }

    /// Returns when it has died of SIGKILL; any other end is an error.
    pub async fn died(&mut self) -> Result<()> {
        let status = self.child.wait().await?;
        ensure!(status.signal() == Some(libc::SIGKILL), "the {} ended with {status}", self.name);
        Ok(())
    }

    /// `kill -9`. An end before that is an error.
    pub async fn kill(mut self) -> Result<()> {
        self.child.start_kill()?;
        self.died().await
    }

    /// SIGTERM, and a clean exit.
    pub async fn stop(mut self) -> Result<()> {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(self.pid()?.cast_signed()), nix::sys::signal::Signal::SIGTERM)?;
        let status = self.child.wait().await?;
        ensure!(status.success(), "the {} ended with {status} after SIGTERM", self.name);
        Ok(())
    }
}
