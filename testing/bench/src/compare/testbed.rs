//! What all trials share: the binary, the sizes, and ways to start servers and nodes.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, ensure};
use piecework::{client::kubeconfig::load_config, process::signals};
use piecework_apiserver::pki::Pki;
use piecework_join::connection::{Server, build_certificate_client};
use tempfile::TempDir;
use tokio::{
    process::Command,
    sync::{OnceCell, watch},
    time::{Instant, sleep, timeout},
};

use crate::{
    busybox::build_busybox_layout,
    directories::create_work_dir,
    nodes::{SimulatedNodes, format_node_name},
    server::ServerProcess,
    usage::read_cpu_seconds,
    workloads::run_until_interrupted,
};

/// The time after which a trial is considered stuck.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(600);
/// The interval at which to check for a state that is not part of a measurement.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Processes are idle once they use less than [`IDLE_CORES`] for this long.
const IDLE_WINDOW: Duration = Duration::from_millis(300);
const IDLE_CORES: f64 = 0.2;
/// Load that lasts longer than this is permanent, and so belongs in the measurement.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of the trials of one binary.
pub struct Testbed {
    /// The `piecework` binary under test.
    pub program: PathBuf,
    scale: f64,
    work_dir: Option<PathBuf>,
    busybox_layout: OnceCell<TempDir>,
    interrupted: watch::Receiver<bool>,
}

impl Testbed {
    /// Checks the options and starts to listen for signals.
    ///
    /// # Errors
    ///
    /// Fails if the binary does not exist or the scale is not positive.
    pub fn new(program: &Path, scale: f64, work_dir: Option<PathBuf>) -> anyhow::Result<Self> {
        ensure!(scale > 0.0, "--scale must be greater than 0");
        Ok(Testbed {
            program: program
                .canonicalize()
                .with_context(|| format!("failed to find {}", program.display()))?,
            scale,
            work_dir,
            busybox_layout: OnceCell::new(),
            interrupted: signals::listen_for_shutdown()?,
        })
    }

    /// Returns a command for the binary under test that ignores the user's configuration.
    pub fn build_command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.env("PIECEWORK_CONFIG", "/dev/null").env_remove("KUBECONFIG");
        command
    }

    /// Applies `--scale` to a size. The result is at least 1.
    pub fn scale(&self, size: u32) -> u32 {
        (f64::from(size) * self.scale).round().max(1.0) as u32
    }

    /// Returns whether the process has received SIGINT or SIGTERM.
    pub fn is_interrupted(&self) -> bool {
        *self.interrupted.borrow()
    }

    /// Creates a temporary directory on the disk under test.
    pub fn create_dir(&self) -> anyhow::Result<TempDir> {
        create_work_dir(self.work_dir.as_deref())
    }

    /// Returns the busybox image as an OCI layout, which is built on first use.
    pub async fn busybox_layout(&self) -> anyhow::Result<&Path> {
        Ok(self.busybox_layout.get_or_try_init(|| async { build_busybox_layout() }).await?.path())
    }

    /// Starts a server with an empty data directory.
    ///
    /// # Errors
    ///
    /// Fails if the server does not become ready.
    pub fn start_server(&self, flags: &[&str]) -> anyhow::Result<TrialServer> {
        let directory = self.create_dir()?;
        let process = ServerProcess::start_in_new_group(&self.program, directory.path(), flags)?;
        Ok(TrialServer { process, directory })
    }

    /// Awaits `work`, unless it is interrupted or stuck.
    ///
    /// # Errors
    ///
    /// Fails in those cases, or if `work` does.
    pub async fn supervise<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        timeout(TRIAL_TIMEOUT, run_until_interrupted(self.interrupted.clone(), work))
            .await
            .with_context(|| format!("the trial did not finish within {TRIAL_TIMEOUT:?}"))?
    }

    /// Supervises `work` while one simulated node runs for each client.
    ///
    /// # Errors
    ///
    /// Fails if a node or [`Self::supervise`] does.
    pub async fn run_with_nodes<T>(
        &self,
        clients: Vec<kube::Client>,
        max_pods: u32,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let nodes = self.supervise(SimulatedNodes::start(clients, max_pods)).await?;
        let result = self.supervise(work).await;
        nodes.stop().await?;
        result
    }
}

/// The server of one trial. Dropping it stops the process, then removes its data.
pub struct TrialServer {
    pub process: ServerProcess,
    pub directory: TempDir,
}

impl TrialServer {
    /// Returns clients for `count` nodes. Like a joined agent, each has its own certificate and
    /// connection, and passes through the node authorizer.
    pub async fn connect_nodes(&self, count: u32) -> anyhow::Result<Vec<kube::Client>> {
        let pki = Pki::open(&self.directory.path().join("pki"))?;
        let admin = load_config(&self.process.kubeconfig).await?;
        let server = Server::parse(&admin.cluster_url.to_string())?;
        let connect = |index| {
            let user = format!("system:node:{}", format_node_name(index));
            let tls = pki.build_client_config(&user, &["system:nodes"])?;
            Ok(build_certificate_client(&server, &pki.ca_pem, tls.client_auth_cert_resolver)?)
        };
        (0..count).map(connect).collect()
    }
}

/// Returns the output of a command, which must succeed.
pub(super) async fn read_stdout(command: &mut Command) -> anyhow::Result<String> {
    let output = command.kill_on_drop(true).output().await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{:?}: {}: {stderr}", command.as_std(), output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the total CPU time of `processes`, in seconds.
pub fn sum_cpu_seconds(processes: &[u32]) -> f64 {
    processes.iter().copied().map(read_cpu_seconds).sum()
}

/// Waits until `processes` have finished the work that the setup of a trial has caused.
pub async fn wait_until_idle(processes: &[u32]) {
    let start = Instant::now();
    while start.elapsed() < IDLE_TIMEOUT {
        let before = sum_cpu_seconds(processes);
        sleep(IDLE_WINDOW).await;
        if sum_cpu_seconds(processes) - before < IDLE_CORES * IDLE_WINDOW.as_secs_f64() {
            return;
        }
    }
}
