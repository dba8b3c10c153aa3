//! Measures `piecework run --image` against Podman and containerd, from start to exit.

use std::{fs, os::unix::fs::symlink, path::Path, process::Stdio};

use anyhow::ensure;
use piecework_fixture::{kubernetes::Process, repository};
use tempfile::TempDir;
use tokio::{
    net::TcpStream,
    process::Command,
    time::{Instant, sleep},
};

use super::{
    Sample, Side,
    results::Metric,
    testbed::{POLL_INTERVAL, Testbed, read_stdout},
    upload::flush_filesystem,
};
use crate::containerd::Containerd;

/// One start is too short to time reliably, so a trial reports the mean of this many.
const STARTS: u32 = 10;
const LARGE_IMAGE_MEGABYTES: u32 = 1400;

/// Measures one `echo` in an image that is present. Podman gets no network.
pub(super) async fn measure_start(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let directory = testbed.create_dir()?;
    let podman = Podman::new(directory.path())?;
    let mut command = match side {
        Side::Subject => {
            import_busybox(testbed, directory.path()).await?;
            let mut command = build_run_command(testbed, directory.path(), "busybox");
            command.arg("--");
            command
        }
        Side::Reference => {
            // Podman names the image after its path, which therefore must be a valid name.
            symlink(testbed.busybox_layout().await?, directory.path().join("busybox"))?;
            let mut pull = podman.build_command(&["pull", "--quiet", "oci:busybox"]);
            let id = read_stdout(pull.current_dir(directory.path())).await?;
            podman.build_run_command(&[id.trim()])
        }
    };
    command.args(["echo", "hello"]);
    // Both tools create files on their first use.
    time_hello(&mut command).await?;
    let starts = testbed.scale(STARTS);
    let mut seconds = 0.0;
    for _ in 0..starts {
        seconds += testbed.supervise(time_hello(&mut command)).await?;
    }
    let metric = Metric { name: "one container, start to exit", unit: "ms", against: "Podman" };
    Ok(vec![(metric, 1000.0 * seconds / f64::from(starts))])
}

/// A registry on loopback that has a large image.
pub(super) struct LargeImage {
    reference: String,
    _registry: Process,
    _directory: TempDir,
}

impl LargeImage {
    /// Builds the image and pushes it.
    pub async fn publish(testbed: &Testbed) -> anyhow::Result<Self> {
        let directory = testbed.create_dir()?;
        let layout = directory.path().join("layout");
        let mut build = Command::new(repository().join("scripts/images/large-image"));
        read_stdout(build.arg(&layout).arg(testbed.scale(LARGE_IMAGE_MEGABYTES).to_string()))
            .await?;

        let port = piecework_harness::reserve_port();
        let config = directory.path().join("registry.yml");
        let settings = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {:?}}}}}\n\
             http: {{addr: '127.0.0.1:{port}'}}\n",
            directory.path().join("blobs")
        );
        fs::write(&config, settings)?;
        let arguments = ["serve", &config.to_string_lossy()];
        let registry = Process::start(Path::new("docker-registry"), &arguments, Stdio::null());
        while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
        let reference = format!("127.0.0.1:{port}/large:1");
        let mut push = Command::new("skopeo");
        push.args(["copy", "--dest-tls-verify=false", "oci:.", &format!("docker://{reference}")]);
        read_stdout(push.current_dir(layout)).await?;
        Ok(Self { reference, _registry: registry, _directory: directory })
    }

    /// Measures pulling the image into an empty store and running `echo` in it.
    pub async fn measure(&self, testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
        let [containerd, podman] = match side {
            Side::Subject => [self.time_piecework(testbed).await?; 2],
            Side::Reference => {
                [self.time_containerd(testbed).await?, self.time_podman(testbed).await?]
            }
        };
        let metric = |against| Metric { name: "pull and run a 1.4 GB image", unit: "s", against };
        Ok(vec![(metric("containerd"), containerd), (metric("Podman"), podman)])
    }

    async fn time_piecework(&self, testbed: &Testbed) -> anyhow::Result<f64> {
        let directory = create_flushed_dir(testbed)?;
        let mut command = build_run_command(testbed, directory.path(), &self.reference);
        time_hello(command.args(["--", "echo", "hello"])).await
    }

    async fn time_containerd(&self, testbed: &Testbed) -> anyhow::Result<f64> {
        let directory = create_flushed_dir(testbed)?;
        let containerd = Containerd::start(directory.path());
        let build_command = || Command::from(containerd.build_command());
        let start = Instant::now();
        read_stdout(build_command().args(["images", "pull", "--plain-http", &self.reference]))
            .await?;
        let id = format!("piecework-bench-{}", std::process::id());
        // ctr sometimes prints nothing for a short command, so only its exit code is checked.
        let run = ["run", "--rm", &self.reference, &id, "echo", "hello"];
        read_stdout(build_command().args(run).stdin(Stdio::null())).await?;
        Ok(start.elapsed().as_secs_f64())
    }

    async fn time_podman(&self, testbed: &Testbed) -> anyhow::Result<f64> {
        let directory = create_flushed_dir(testbed)?;
        let podman = Podman::new(directory.path())?;
        let arguments = ["--tls-verify=false", &self.reference, "echo", "hello"];
        time_hello(&mut podman.build_run_command(&arguments)).await
    }
}

/// A Podman whose images and containers are its own.
struct Podman<'a> {
    directory: &'a Path,
    /// Podman limits the length of this path.
    state: TempDir,
}

impl<'a> Podman<'a> {
    fn new(directory: &'a Path) -> anyhow::Result<Self> {
        Ok(Self { directory, state: tempfile::tempdir_in("/run")? })
    }

    fn build_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("podman");
        command.arg("--root").arg(self.directory.join("podman"));
        command.arg("--runroot").arg(self.state.path());
        command.args(["--storage-driver=overlay", "--storage-opt=overlay.skip_mount_home=true"]);
        command.args(arguments);
        command
    }

    fn build_run_command(&self, arguments: &[&str]) -> Command {
        // The default limits are higher than some hosts allow.
        let limits = ["--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024"];
        self.build_command(&[&["run", "--rm", "--network=none"], &limits[..], arguments].concat())
    }
}

/// Creates a directory, once the files of earlier trials have been written or removed.
fn create_flushed_dir(testbed: &Testbed) -> anyhow::Result<TempDir> {
    let directory = testbed.create_dir()?;
    flush_filesystem(directory.path())?;
    Ok(directory)
}

async fn import_busybox(testbed: &Testbed, data_dir: &Path) -> anyhow::Result<()> {
    let mut command = testbed.build_command();
    command.args(["image", "import", "--data-dir"]).arg(data_dir);
    read_stdout(command.arg(testbed.busybox_layout().await?)).await.map(drop)
}

fn build_run_command(testbed: &Testbed, data_dir: &Path, image: &str) -> Command {
    let mut command = testbed.build_command();
    command.args(["run", "--image", image, "--data-dir"]).arg(data_dir);
    command
}

/// Returns the seconds that a command takes. It must print `hello`.
async fn time_hello(command: &mut Command) -> anyhow::Result<f64> {
    let start = Instant::now();
    let output = read_stdout(command.stdin(Stdio::null())).await?;
    ensure!(output == "hello\n", "{:?} printed {output:?}", command.as_std());
    Ok(start.elapsed().as_secs_f64())
}
