//! A server in a process of its own, for what must be measured apart from its clients.
//!
//! In: a directory to work in. Out: clients, and the server's memory. Never: a process left behind.

use std::{
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
};

use anyhow::{Context, bail};
use tempfile::TempDir;

use super::report::resident_mebibytes_of;
use crate::kubeconfig::client_of;

pub struct Server {
    child: Child,
    directory: TempDir,
}

impl Server {
    /// Starts the program (this one, if none is given) as a server without controllers and agent, so that nobody but the measurement
    /// writes, and waits until it is ready.
    pub fn start(program: Option<&Path>, work_dir: Option<&Path>) -> anyhow::Result<Self> {
        let own = std::env::current_exe()?;
        let mut builder = tempfile::Builder::new();
        let builder = builder.prefix("piecework-bench-");
        let directory =
            work_dir.map_or_else(|| builder.tempdir(), |base| builder.tempdir_in(base)).context("make a directory to work in")?;
        let child = Command::new(program.unwrap_or(&own))
            .args(["server", "--no-agent", "--no-controllers", "--listen", "127.0.0.1:0", "--data-dir"])
            .arg(directory.path().join("state"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("start a server")?;
        let mut server = Server { child, directory };
        let output = server.child.stdout.take().context("the server's output")?;
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line)?;
        if !line.starts_with("ready: ") {
            bail!("the server did not start: {line:?}");
        }
        Ok(server)
    }

    /// A client with a TLS connection of its own.
    pub async fn client(&self) -> anyhow::Result<kube::Client> {
        client_of(&self.directory.path().join("state/kubeconfig")).await
    }

    /// The server's memory in MiB: `VmRSS`, or `VmHWM` for its peak.
    pub fn mebibytes(&self, field: &str) -> f64 {
        resident_mebibytes_of(&self.child.id().to_string(), field)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
