//! Runs Docker credential helpers: `docker-credential-NAME get` reads a server address on stdin and
//! prints credentials as JSON (docker/docker-credential-helpers, "Development").

use std::{
    io,
    process::{ExitStatus, Stdio},
};

use serde::Deserialize;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    process::{Child, ChildStderr, Command},
};

use super::client::Credential;
use crate::{
    limits::{CREDENTIAL_HELPER_TIMEOUT, MAX_TOKEN_BYTES},
    oci::{go_json, reference::DEFAULT_REGISTRY},
};

/// Why a helper returned no credentials. Pod authors see this, so it never quotes the output.
#[derive(Debug, thiserror::Error)]
pub enum HelperError {
    #[error("has a slash in its name")]
    Name,
    #[error("could not be run from PATH: {0}")]
    Io(#[from] io::Error),
    #[error("did not finish within {} s", CREDENTIAL_HELPER_TIMEOUT.as_secs())]
    Timeout,
    #[error("failed ({0})")]
    Failed(ExitStatus),
    #[error("did not print JSON with Username and Secret")]
    Output,
}

#[derive(Deserialize)]
struct HelperOutput {
    #[serde(default)]
    username: String,
    secret: String,
}

/// Asks `program` for the credentials of `registry`. Returns `None` if it has none.
///
/// # Errors
///
/// Fails if the helper cannot be run, times out, exits with an error or prints invalid output.
pub async fn fetch_credential(
    program: &str,
    registry: &str,
) -> Result<Option<Credential>, HelperError> {
    if program.contains('/') {
        return Err(HelperError::Name);
    }
    // `docker login` stores Docker Hub under its legacy address.
    let server =
        if registry == DEFAULT_REGISTRY { "https://index.docker.io/v1/" } else { registry };
    let (status, stdout) = tokio::time::timeout(CREDENTIAL_HELPER_TIMEOUT, run(program, server))
        .await
        .map_err(|_| HelperError::Timeout)??;
    if !status.success() {
        let is_absent = stdout.trim_ascii() == b"credentials not found in native keychain";
        return if is_absent { Ok(None) } else { Err(HelperError::Failed(status)) };
    }
    let HelperOutput { username, secret } =
        go_json::decode(&stdout, &["username", "secret"]).map_err(|_| HelperError::Output)?;
    let username = if username == "<token>" { String::new() } else { username };
    Ok((!secret.is_empty()).then_some((username, secret)))
}

async fn run(program: &str, server: &str) -> io::Result<(ExitStatus, Vec<u8>)> {
    let mut command = Command::new(program);
    // System services have no HOME, and helpers look for their configuration there.
    command.envs(std::env::home_dir().map(|home| ("HOME", home)));
    let mut child = command
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let stderr = child.stderr.take();
    let mut response = std::pin::pin!(request_credential(child, server));
    // A daemon that the helper starts may keep stderr open.
    tokio::select! {
        biased;
        () = log_stderr(program, stderr) => response.await,
        result = &mut response => result,
    }
}

/// Logs the helper's messages, which would otherwise break a JSON log.
async fn log_stderr(program: &str, stderr: Option<ChildStderr>) {
    let Some(stderr) = stderr else { return };
    let mut lines = BufReader::new(stderr.take(MAX_TOKEN_BYTES)).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        tracing::warn!("{program}: {}", String::from_utf8_lossy(&line));
    }
}

async fn request_credential(mut child: Child, server: &str) -> io::Result<(ExitStatus, Vec<u8>)> {
    if let Some(mut stdin) = child.stdin.take() {
        // A helper may exit without reading.
        let _ = stdin.write_all(server.as_bytes()).await;
    }
    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(MAX_TOKEN_BYTES).read_to_end(&mut output).await?;
    }
    Ok((child.wait().await?, output))
}
