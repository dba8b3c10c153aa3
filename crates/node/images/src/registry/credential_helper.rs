//! Runs Docker credential helpers: `docker-credential-NAME get` reads a server address on stdin and
//! prints credentials as JSON (docker/docker-credential-helpers, "Development").

use std::{
    io,
    process::{ExitStatus, Output},
};

use piecework_runtime::host_command::HostCommand;
use serde::Deserialize;

use super::client::Credential;
use crate::{
    limits::CREDENTIAL_HELPER_TIMEOUT,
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
    let helper = HostCommand::new(program, &["get"]).with_input(server.as_bytes()).output();
    let Output { status, stdout, stderr } = tokio::time::timeout(CREDENTIAL_HELPER_TIMEOUT, helper)
        .await
        .map_err(|_| HelperError::Timeout)??;
    // On the server's own stderr, the helper's messages would break a JSON log.
    for line in String::from_utf8_lossy(&stderr).lines() {
        tracing::warn!("{program}: {line}");
    }
    if !status.success() {
        let is_absent = stdout.trim_ascii() == b"credentials not found in native keychain";
        return if is_absent { Ok(None) } else { Err(HelperError::Failed(status)) };
    }
    let HelperOutput { username, secret } =
        go_json::decode(&stdout, &["username", "secret"]).map_err(|_| HelperError::Output)?;
    let username = if username == "<token>" { String::new() } else { username };
    Ok((!secret.is_empty()).then_some((username, secret)))
}
