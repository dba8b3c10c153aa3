//! Runs the `exec` credential plugin of a kubeconfig.

use std::{
    io::{self, IsTerminal},
    pin::pin,
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, anyhow, ensure};
use jiff::Timestamp;
use kube::config::{ExecConfig, ExecInteractiveMode};
use serde::Deserialize;
use serde_json::json;
use tokio::{process::Command, time::timeout};

use super::{Credential, build_authorization, tls};
use crate::client::print_note;

/// A plugin has no deadline, because it may be waiting for the user.
const NOTE_DELAY: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct ExecCredential {
    status: Status,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    token: Option<String>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
    expiration_timestamp: Option<Timestamp>,
}

/// Runs the plugin to its end. Errors name only its program, because arguments can be secret.
pub async fn run(exec: &ExecConfig) -> anyhow::Result<Credential> {
    let program = exec.command.as_deref().context("the user's `exec` has no `command`")?;
    let name = format!("the credential plugin {program}");
    let is_interactive =
        exec.interactive_mode != Some(ExecInteractiveMode::Never) && io::stdin().is_terminal();
    ensure!(
        is_interactive || exec.interactive_mode != Some(ExecInteractiveMode::Always),
        "{name} has `interactiveMode: Always`, but standard input is not a terminal"
    );
    let child = build_command(program, exec, is_interactive).spawn().map_err(|error| {
        let hint = exec.install_hint.as_deref().unwrap_or("install it, or correct the kubeconfig");
        match error.kind() {
            io::ErrorKind::NotFound => anyhow!("{name} was not found; {}", hint.trim()),
            _ => anyhow!("cannot start {name}: {error}"),
        }
    })?;
    let mut exit = pin!(child.wait_with_output());
    let output = match timeout(NOTE_DELAY, &mut exit).await {
        Ok(output) => output?,
        Err(_) => {
            print_note(&format!("waiting for {name}"));
            exit.await?
        }
    };
    let ending = match output.status.code() {
        Some(code) => format!("exit code {code}"),
        None => output.status.to_string(),
    };
    ensure!(output.status.success(), "{name} failed with {ending}");
    parse(&output.stdout).with_context(|| format!("{name} gave no usable credentials"))
}

fn build_command(program: &str, exec: &ExecConfig, is_interactive: bool) -> Command {
    let mut info = json!({
        "apiVersion": exec.api_version,
        "kind": "ExecCredential",
        "spec": {"interactive": is_interactive},
    });
    if let Some(cluster) = &exec.cluster {
        info["spec"]["cluster"] = json!(cluster);
    }
    let variables = exec.env.iter().flatten();
    let mut command = Command::new(program);
    command
        .args(exec.args.iter().flatten())
        .envs(variables.filter_map(|entry| entry.get("name").zip(entry.get("value"))))
        .env("KUBERNETES_EXEC_INFO", info.to_string())
        // Any other input belongs to the command, or to the script around it.
        .stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() })
        .stdout(Stdio::piped());
    command
}

fn parse(output: &[u8]) -> anyhow::Result<Credential> {
    // kubectl also accepts YAML. The parser's message could quote a secret.
    let ExecCredential { status } = serde_saphyr::from_slice(output)
        .ok()
        .context("its output is not an ExecCredential with a valid `status`")?;
    let [token, chain, key] =
        [status.token, status.client_certificate_data, status.client_key_data]
            .map(|field| field.filter(|text| !text.is_empty()));
    let certificate = tls::parse_identity(chain.map(Vec::from), key.map(Vec::from))?;
    ensure!(token.is_some() || certificate.is_some(), "it has neither a token nor a certificate");
    let authorization = token.as_deref().map(build_authorization).transpose()?;
    Ok(Credential { authorization, certificate, expiry: status.expiration_timestamp })
}
