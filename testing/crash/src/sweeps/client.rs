//! A command whose output is read through a pipe, and saved as `NAME.out` and `NAME.err`.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use tokio::{
    io::AsyncReadExt,
    process::{Child, ChildStdout, Command},
    task::JoinHandle,
    time::sleep,
};

use super::machine::POLL_PERIOD;

/// A slow reader stalls after its first read, for longer than the interval of retention.
const FIRST_PAUSE: Duration = Duration::from_secs(8);
const LATER_PAUSE: Duration = Duration::from_millis(10);

pub struct Client {
    pub child: Child,
    name: String,
    stdout: PathBuf,
    reader: JoinHandle<io::Result<()>>,
}

/// What a command has delivered.
pub struct Delivery {
    pub name: String,
    pub status: ExitStatus,
    pub stdout: String,
    pub stderr: String,
}

impl Client {
    pub fn spawn(
        name: &str,
        mut command: Command,
        directory: &Path,
        is_slow: bool,
    ) -> Result<Self> {
        let stdout = directory.join(format!("{name}.out"));
        let stderr = File::create(stdout.with_extension("err"))?;
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(stderr).spawn()?;
        let pipe = child.stdout.take().context("stdout is not piped")?;
        let reader = tokio::spawn(copy(pipe, File::create(&stdout)?, is_slow));
        Ok(Self { child, name: name.into(), stdout, reader })
    }

    /// Waits for the first output, or its end.
    pub async fn wait_for_output(&self) -> Result<()> {
        while fs::metadata(&self.stdout)?.len() == 0 && !self.reader.is_finished() {
            sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    /// Waits until the command has reported its Job, or has exited.
    pub async fn wait_for_submission(&mut self) -> Result<()> {
        let stderr = self.stdout.with_extension("err");
        while !read_lossy(&stderr)?.contains(" created") && self.child.try_wait()?.is_none() {
            sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    pub async fn finish(mut self) -> Result<Delivery> {
        let status = self.child.wait().await?;
        self.reader.await??;
        let stdout = read_lossy(&self.stdout)?;
        let stderr = read_lossy(&self.stdout.with_extension("err"))?;
        Ok(Delivery { name: self.name, status, stdout, stderr })
    }
}

impl Delivery {
    pub fn expect_code(&self, code: i32) -> Result<()> {
        let Self { name, status, stderr, .. } = self;
        let last_line = stderr.lines().last().unwrap_or_default();
        ensure!(status.code() == Some(code), "{name} ended with {status}: {last_line}");
        Ok(())
    }
}

async fn copy(mut pipe: ChildStdout, mut file: File, is_slow: bool) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    let mut pause = FIRST_PAUSE;
    while let length @ 1.. = pipe.read(&mut buffer).await? {
        file.write_all(&buffer[..length])?;
        if is_slow {
            sleep(pause).await;
            pause = LATER_PAUSE;
        }
    }
    Ok(())
}

fn read_lossy(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}
