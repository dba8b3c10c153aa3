//! The first process of the main container: prepares the items, starts the runner, and stores what
//! it reports. It prints nothing, because the log is a copy of the items' output.

use std::{
    env,
    ffi::OsString,
    fs,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::Path,
    time::Duration,
};

use anyhow::Context;
use futures::stream::{self, BoxStream, StreamExt};
use nix::{
    sys::{
        prctl,
        signal::{Signal, kill},
    },
    unistd::Pid,
};
use piecework_agent::JournalReader;
use piecework_batch_api::{
    files::WORK_DIRECTORY,
    items::{COMPLETION_INDEX_VARIABLE, Placeholder, raw_bytes},
    transfer::{
        DIRECTORY, INTERRUPTED_EXIT_CODE, POD_VARIABLES, REFERENCE_PREFIX, RUN_COMMAND,
        TRANSFER_VARIABLE, Transfer, format_reference,
    },
    variables::UNREADABLE_INPUT_VARIABLE,
};
use piecework_jobs::history::bucket::REFUSED_EXIT_CODE;
use piecework_runner::{
    exit::{ExitCause, ItemExit},
    handover,
    journal::{FIRST_FRAME, JOURNAL_FILE},
    plan::{PLAN_FILE, Plan, PlannedFiles, PlannedItem},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::Notify,
    time::timeout,
};

use super::{
    batch::Batch,
    files::PodStore,
    install::{CERTIFICATES, build_command},
};

const MESSAGE_PATH: &str = "/dev/termination-log";
const CERTIFICATES_VARIABLE: &str = "SSL_CERT_FILE";
/// The usual stop signals of images.
const STOP_SIGNALS: [Signal; 3] = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT];
/// The records of items that finish within this time are written as one object. The runner pauses
/// if a record takes twice as long.
const RECORD_PERIOD: Duration = Duration::from_secs(1);

type StopRequests = BoxStream<'static, ()>;

/// Runs `command` for the Pod's items, and returns the container's exit code.
pub fn run(command: &[OsString]) -> anyhow::Result<u8> {
    if env::var_os(CERTIFICATES_VARIABLE).is_none() {
        // The TLS library reads this from the environment, which safe code cannot change.
        let mut again = build_command(RUN_COMMAND);
        return Err(again.args(command).env(CERTIFICATES_VARIABLE, CERTIFICATES).exec().into());
    }
    // The program has the same user, and could otherwise read the keys through /proc.
    prctl::set_dumpable(false)?;
    // The parser's message could quote a key.
    let transfer: Transfer = serde_json::from_str(&env::var(TRANSFER_VARIABLE)?)
        .ok()
        .context("PIECEWORK_TRANSFER_IMAGE does not match the client; use the same version")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(run_batch(command, &transfer));
    let is_refused = result.is_err() && runtime.block_on(PodStore::is_refused(&transfer));
    runtime.shutdown_background();
    result.or_else(|error| {
        let message = transfer.redact(format!("{error:#}"));
        fs::write(MESSAGE_PATH, message).with_context(|| format!("cannot write {MESSAGE_PATH}"))?;
        Ok(if is_refused { REFUSED_EXIT_CODE } else { 1 })
    })
}

async fn run_batch(command: &[OsString], transfer: &Transfer) -> anyhow::Result<u8> {
    let mut stops = listen_for_stops()?;
    let store = PodStore::open(transfer)?;
    let (mut batch, items) = tokio::select! {
        biased;
        _ = stops.next() => return Ok(INTERRUPTED_EXIT_CODE),
        result = fetch_items(transfer, &store) => {
            result.with_context(|| format!("cannot fetch the items from {}", transfer.bucket))?
        }
    };
    if items.is_empty() {
        return Ok(batch.choose_exit_code(false));
    }
    create_files(transfer, items).with_context(|| format!("cannot write to {DIRECTORY}"))?;
    let mut journal = JournalReader::open(Path::new(DIRECTORY), true)?;
    let exited = Notify::new();
    let running = async {
        let result = tokio::select! {
            biased;
            result = supervise(command, transfer, &mut stops) => result,
            Err(error) = store.answer_requests(transfer) => Err(error).context("cannot take an item's files"),
        };
        exited.notify_one();
        result
    };
    let describe = || format!("cannot store the results in {}", transfer.bucket);
    let recording = async {
        let mut is_running = true;
        while is_running {
            is_running = timeout(RECORD_PERIOD, exited.notified()).await.is_err();
            batch.record_finished(&mut journal).await.with_context(describe)?;
        }
        Ok(())
    };
    let ((exit, is_stopped), ()) = futures::try_join!(running, recording)?;
    batch.record_last(&journal, exit, is_stopped).await.with_context(describe)?;
    Ok(batch.choose_exit_code(is_stopped))
}

async fn fetch_items<'a>(
    transfer: &'a Transfer,
    store: &'a PodStore,
) -> anyhow::Result<(Batch<'a>, Vec<PlannedItem>)> {
    let batch = Batch::load(transfer, store).await?;
    let items = batch.plan_items().await?;
    if let Some(root) = transfer.upload.as_ref().filter(|_| !items.is_empty()) {
        store.fetch_upload(root).await?;
    }
    Ok((batch, items))
}

/// Creates the runner's files. A single item is a batch too, so that the journal has its outcome.
fn create_files(transfer: &Transfer, items: Vec<PlannedItem>) -> std::io::Result<()> {
    let plan = Plan {
        items,
        reference_prefix: REFERENCE_PREFIX.into(),
        raw_byte_base: env::var_os(raw_bytes::VARIABLE).map(|_| raw_bytes::BASE),
        timeout: transfer.timeout,
        grace_period: transfer.grace_period,
        stop_signal: Signal::SIGTERM as i32,
        termination_message_path: Some(MESSAGE_PATH.into()),
        is_command: true,
        has_journal: true,
        awaits_records: true,
        copies_to_log: true,
        has_unreadable_input: env::var_os(UNREADABLE_INPUT_VARIABLE).is_some(),
        files: transfer.has_files().then(|| PlannedFiles {
            directory: WORK_DIRECTORY.into(),
            has_upload: transfer.upload.is_some(),
            patterns: transfer.patterns.clone(),
            restart: 0,
        }),
        ..Plan::default()
    };
    let directory = Path::new(DIRECTORY);
    fs::write(directory.join(PLAN_FILE), serde_json::to_vec(&plan)?)?;
    fs::write(directory.join(JOURNAL_FILE), [0; FIRST_FRAME as usize])?;
    handover::create_files(directory)
}

fn listen_for_stops() -> anyhow::Result<StopRequests> {
    let mut streams = Vec::new();
    for number in STOP_SIGNALS {
        let mut receiver = signal(SignalKind::from_raw(number as i32))?;
        streams.push(stream::poll_fn(move |context| receiver.poll_recv(context)));
    }
    Ok(stream::select_all(streams).boxed())
}

/// Runs `command` under the runner. Returns how that ended, and whether the Pod was stopped.
async fn supervise(
    command: &[OsString],
    transfer: &Transfer,
    stops: &mut StopRequests,
) -> anyhow::Result<(ItemExit, bool)> {
    let mut runner = tokio::process::Command::from(build_command(piecework_runner::COMMAND));
    runner.args(command).env_remove(TRANSFER_VARIABLE);
    for (name, _) in POD_VARIABLES {
        runner.env_remove(name);
    }
    if transfer.has_files() {
        runner.env("PWD", WORK_DIRECTORY);
    }
    if let Some(index) = transfer.indexes.as_ref().and(format_reference(Placeholder::Index)) {
        runner.env(COMPLETION_INDEX_VARIABLE, index);
    }
    if env::var_os(CERTIFICATES_VARIABLE).is_some_and(|path| path == CERTIFICATES) {
        runner.env_remove(CERTIFICATES_VARIABLE);
    }
    let mut child = runner.spawn().context("cannot start the runner")?;
    let pid = Pid::from_raw(child.id().context("the runner has no PID")?.try_into()?);
    let is_stopped = tokio::select! {
        biased;
        _ = stops.next() => kill(pid, Signal::SIGTERM).is_ok(),
        _ = child.wait() => false,
    };
    let status = child.wait().await?;
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default()) as u8;
    let text = fs::read_to_string(MESSAGE_PATH).unwrap_or_default();
    let (cause, message) = ExitCause::decode(&text);
    // It explains a Pod that ends before its first item, and so has no record.
    let _ = fs::write(MESSAGE_PATH, message);
    Ok((ItemExit { cause, code, message: message.into(), ..ItemExit::default() }, is_stopped))
}
