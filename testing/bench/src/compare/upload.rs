//! Measures `submit --upload` against copying the same files to an rsync daemon.

use std::{
    fs,
    io::Read,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    process::Stdio,
};

use anyhow::ensure;
use piecework_fixture::kubernetes::Process;
use tokio::{
    net::TcpStream,
    process::Command,
    time::{Instant, sleep},
};

use super::{
    Sample, Side,
    results::Metric,
    testbed::{POLL_INTERVAL, Testbed, wait_until_idle},
};

const FILES: u32 = 10_000;
const FILE_BYTES: usize = 50_000;
const FILES_PER_DIRECTORY: u32 = 100;
const FIRST: Metric =
    Metric { name: "upload of 10,000 files, 500 MB", unit: "s", against: "rsync" };
const SECOND: Metric =
    Metric { name: "upload after one change", unit: "% of the first", against: "" };

/// Measures two uploads or, as the reference, one run of rsync.
pub(super) async fn measure(testbed: &Testbed, side: Side) -> anyhow::Result<Sample> {
    let source = testbed.create_dir()?;
    let scratch = testbed.create_dir()?;
    let source = source.path();
    let scratch = scratch.path();
    let count = testbed.scale(FILES);
    write_files(source, count)?;
    match side {
        Side::Subject => testbed.supervise(time_uploads(testbed, source, scratch, count)).await,
        Side::Reference => Ok(vec![(FIRST, testbed.supervise(time_rsync(source, scratch)).await?)]),
    }
}

/// Fills `root` with `count` files of 50 kB of random bytes.
pub(super) fn write_files(root: &Path, count: u32) -> anyhow::Result<()> {
    let mut random = fs::File::open("/dev/urandom")?;
    let mut bytes = vec![0; FILE_BYTES];
    for number in 0..count {
        let directory = root.join((number / FILES_PER_DIRECTORY).to_string());
        fs::create_dir_all(&directory)?;
        random.read_exact(&mut bytes)?;
        fs::write(directory.join(number.to_string()), &bytes)?;
    }
    flush_filesystem(root)
}

/// Keeps the first fsync of a trial from waiting for the files that were written for it.
pub(super) fn flush_filesystem(path: &Path) -> anyhow::Result<()> {
    let status = std::process::Command::new("sync").arg("-f").arg(path).status()?;
    ensure!(status.success(), "cannot sync {}: {status}", path.display());
    Ok(())
}

async fn time_uploads(
    testbed: &Testbed,
    source: &Path,
    cache: &Path,
    count: u32,
) -> anyhow::Result<Sample> {
    let server = testbed.start_server(&["--no-agent"])?;
    wait_until_idle(&[server.process.pid()]).await;
    let mut command = testbed.build_command();
    command.env("XDG_CACHE_HOME", cache);
    command.args(["submit", "--kubeconfig"]).arg(&server.process.kubeconfig);
    command.arg("--upload").arg(source).args([
        "--image",
        piecework_images::host::NAME,
        "--",
        "true",
    ]);
    let first = time_command(&mut command, &format!("uploading {count} file")).await?;
    fs::write(source.join("0/0"), "changed")?;
    let second = time_command(&mut command, " 7B sent").await?;
    Ok(vec![(FIRST, first), (SECOND, 100.0 * second / first)])
}

async fn time_rsync(source: &Path, scratch: &Path) -> anyhow::Result<f64> {
    let port = piecework_harness::reserve_port();
    let config = scratch.join("rsyncd.conf");
    // As root, the daemon would change to nobody.
    let user = if scratch.metadata()?.uid() == 0 { "uid = 0\ngid = 0\n" } else { "" };
    let settings = format!(
        "address = 127.0.0.1\nport = {port}\nuse chroot = no\nreverse lookup = no\n\
         [copy]\npath = {}\nread only = no\nauth users = bench\nsecrets file = {0}/secrets\n\
         strict modes = no\n{user}",
        scratch.display()
    );
    let password = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
    fs::set_permissions(scratch, fs::Permissions::from_mode(0o700))?;
    fs::write(scratch.join("secrets"), format!("bench:{password}"))?;
    fs::write(&config, settings)?;
    let config = format!("--config={}", config.display());
    let arguments = ["--daemon", "--no-detach", config.as_str()];
    let _daemon = Process::start(Path::new("rsync"), &arguments, Stdio::inherit());
    while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    let mut command = Command::new("rsync");
    command.env("RSYNC_PASSWORD", password.trim()).arg("-a").arg(source);
    time_command(command.arg(format!("rsync://bench@127.0.0.1:{port}/copy/")), "").await
}

/// Returns the seconds that a command takes. It must succeed and print `expected` to stderr.
async fn time_command(command: &mut Command, expected: &str) -> anyhow::Result<f64> {
    let start = Instant::now();
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && stderr.contains(expected), "{command:?}: {stderr}");
    Ok(start.elapsed().as_secs_f64())
}
