//! Runs `piecework server` as a child process, to measure it separately from its clients.

use std::{
    env,
    io::{BufRead, BufReader},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use piecework::client::kubeconfig::load_client;

use crate::usage::read_memory_mib;

/// Returns the `piecework` binary to measure: `$PIECEWORK_PROGRAM`, or the one next to this binary.
///
/// # Errors
///
/// Fails if the binary does not exist.
pub fn find_binary() -> anyhow::Result<PathBuf> {
    let binary = match env::var_os("PIECEWORK_PROGRAM") {
        Some(path) => path.into(),
        None => env::current_exe()?.with_file_name("piecework"),
    };
    ensure!(
        binary.exists(),
        "{} does not exist: build it or set PIECEWORK_PROGRAM",
        binary.display()
    );
    Ok(binary)
}

/// A running server. Dropping it terminates the process and waits for it.
pub struct ServerProcess {
    child: Child,
    pub kubeconfig: PathBuf,
}

impl ServerProcess {
    /// Starts a server on a free loopback port and waits until it is ready.
    ///
    /// # Errors
    ///
    /// Fails if the process cannot be spawned or exits before it is ready.
    pub fn start(binary: &Path, data_dir: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        Self::spawn(Command::new(binary), data_dir, flags)
    }

    /// Like [`Self::start`], but Ctrl-C does not reach the server, so the caller can still delete
    /// its Pods. The server stops when the calling thread exits.
    ///
    /// # Errors
    ///
    /// Fails if the process cannot be spawned or exits before it is ready.
    pub fn start_in_new_group(
        binary: &Path,
        data_dir: &Path,
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "TERM"]).arg(binary).process_group(0);
        // Overload is intended, and so are the warnings about it.
        command.env("RUST_LOG", env::var_os("RUST_LOG").unwrap_or_else(|| "error".into()));
        Self::spawn(command, data_dir, flags)
    }

    fn spawn(mut command: Command, data_dir: &Path, flags: &[&str]) -> anyhow::Result<Self> {
        let child = command
            .env("PIECEWORK_CONFIG", "/dev/null")
            .args(["server", "--listen", "127.0.0.1:0", "--data-dir"])
            .arg(data_dir)
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("failed to start {}", command.get_program().display()))?;
        let mut server = ServerProcess { child, kubeconfig: data_dir.join("kubeconfig") };
        let mut line = String::new();
        BufReader::new(server.child.stdout.take().expect("stdout is piped"))
            .read_line(&mut line)?;
        ensure!(line.starts_with("ready: "), "the server did not start: {line:?}");
        Ok(server)
    }

    /// Returns a client with its own TLS connection.
    pub async fn connect(&self) -> anyhow::Result<kube::Client> {
        load_client(&self.kubeconfig).await
    }

    /// Returns the server's PID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Calls [`read_memory_mib`] for the server.
    pub fn read_memory_mib(&self, field: &str) -> f64 {
        read_memory_mib(self.pid(), field)
    }
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // SIGKILL would leave the node agent's mounts and bridge behind.
        let _ = kill(Pid::from_raw(self.pid().cast_signed()), Signal::SIGTERM);
        let _ = self.child.wait();
    }
}
