//! The first process of the main container: fetches the upload, starts the runner, and stores the
//! item's files. It prints nothing, because the log is the item's output.

use std::{
    env,
    ffi::OsString,
    fs,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::Path,
    pin::pin,
    time::Duration,
};

use anyhow::{Context, bail};
use futures::stream::{self, BoxStream, StreamExt};
use nix::{
    sys::{
        prctl,
        signal::{Signal, kill},
    },
    unistd::Pid,
};
use piecework_api::{
    files::WORK_DIRECTORY,
    transfer::{DIRECTORY, RUN_COMMAND, TRANSFER_VARIABLE, Transfer, TransferReport},
};
use piecework_runner::{
    exit::{ExitCause, ItemExit},
    handover::create_files,
    plan::{PLAN_VARIABLE, Plan, PlannedFiles},
};
use tokio::signal::unix::{SignalKind, signal};

use super::{
    files::{answer_request, fetch_upload, open_bucket},
    install::{CERTIFICATES, build_command},
};

const MESSAGE_PATH: &str = "/dev/termination-log";
const CERTIFICATES_VARIABLE: &str = "SSL_CERT_FILE";
/// The usual stop signals of images.
const STOP_SIGNALS: [Signal; 3] = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT];
const STOPPED_EXIT_CODE: u8 = 128 + Signal::SIGTERM as u8;

type StopRequests = BoxStream<'static, ()>;

/// Runs `command` with its files, and returns the container's exit code.
pub fn run(command: &[OsString]) -> anyhow::Result<u8> {
    if env::var_os(CERTIFICATES_VARIABLE).is_none() {
        // The TLS library reads this from the environment, which safe code cannot change.
        let mut again = build_command(RUN_COMMAND);
        return Err(again.args(command).env(CERTIFICATES_VARIABLE, CERTIFICATES).exec().into());
    }
    // The program has the same user, and could otherwise read the keys through /proc.
    prctl::set_dumpable(false)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (code, report) = runtime.block_on(run_with_files(command)).unwrap_or_else(|error| {
        let reason = Some(ExitCause::RunnerFailed.to_reason(1).to_owned());
        (1, TransferReport { files: None, reason, message: format!("{error:#}") })
    });
    runtime.shutdown_background();
    fs::write(MESSAGE_PATH, report.encode())
        .with_context(|| format!("cannot write {MESSAGE_PATH}"))?;
    Ok(code)
}

async fn run_with_files(command: &[OsString]) -> anyhow::Result<(u8, TransferReport)> {
    let mut stops = listen_for_stops()?;
    // The parser's message could quote a key.
    let transfer: Transfer = serde_json::from_str(&env::var(TRANSFER_VARIABLE)?)
        .ok()
        .context("PIECEWORK_TRANSFER_IMAGE does not match the client; use the same version")?;
    let bucket = open_bucket(&transfer)?;
    if let Some(root) = &transfer.upload {
        tokio::select! {
            biased;
            _ = stops.next() => bail!("the Pod was stopped while it fetched the upload"),
            result = fetch_upload(&bucket, root) => {
                result.with_context(|| format!("cannot fetch the upload from {}", transfer.bucket))?
            }
        }
    }
    create_files(Path::new(DIRECTORY)).with_context(|| format!("cannot write to {DIRECTORY}"))?;
    let mut running = pin!(supervise(command, &transfer, &mut stops));
    let (files, ItemExit { cause, code, message, .. }) = tokio::select! {
        biased;
        root = answer_request(&bucket) => {
            (root.context("cannot take the item's files")?.map(String::from), running.await?)
        }
        exit = &mut running => (None, exit?),
    };
    let reason = (cause != ExitCause::Exited).then(|| cause.to_reason(code.into()).to_owned());
    Ok((code, TransferReport { files, reason, message }))
}

fn listen_for_stops() -> anyhow::Result<StopRequests> {
    let mut streams = Vec::new();
    for number in STOP_SIGNALS {
        let mut receiver = signal(SignalKind::from_raw(number as i32))?;
        streams.push(stream::poll_fn(move |context| receiver.poll_recv(context)));
    }
    Ok(stream::select_all(streams).boxed())
}

/// Runs `command` under the runner, which applies the same rules as on a piecework node.
async fn supervise(
    command: &[OsString],
    transfer: &Transfer,
    stops: &mut StopRequests,
) -> anyhow::Result<ItemExit> {
    let plan = Plan {
        is_command: true,
        grace_period: Duration::from_secs(transfer.grace_period_seconds),
        stop_signal: Signal::SIGTERM as i32,
        termination_message_path: Some(MESSAGE_PATH.into()),
        files: Some(PlannedFiles {
            directory: WORK_DIRECTORY.into(),
            has_upload: transfer.upload.is_some(),
            patterns: transfer.patterns.clone(),
            restart: 0,
        }),
        ..Plan::default()
    };
    let mut runner = tokio::process::Command::from(build_command(piecework_runner::COMMAND));
    runner.args(command).env("PWD", WORK_DIRECTORY);
    runner.env(PLAN_VARIABLE, serde_json::to_string(&plan)?).env_remove(TRANSFER_VARIABLE);
    if env::var_os(CERTIFICATES_VARIABLE).is_some_and(|path| path == CERTIFICATES) {
        runner.env_remove(CERTIFICATES_VARIABLE);
    }
    let mut child = runner.spawn().context("cannot start the runner")?;
    let pid = Pid::from_raw(child.id().context("the runner has no PID")?.try_into()?);
    let is_stopped = tokio::select! {
        biased;
        _ = child.wait() => false,
        _ = stops.next() => kill(pid, Signal::SIGTERM).is_ok(),
    };
    let status = child.wait().await?;
    let code = match status.code() {
        // A program that is stopped has not succeeded.
        Some(0) if is_stopped => STOPPED_EXIT_CODE,
        Some(code) => code as u8,
        None => 128 + status.signal().unwrap_or_default() as u8,
    };
    let text = fs::read_to_string(MESSAGE_PATH).unwrap_or_default();
    let (cause, message) = ExitCause::decode(&text);
    Ok(ItemExit { cause, code, message: message.into(), ..ItemExit::default() })
}
