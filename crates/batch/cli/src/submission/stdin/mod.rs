//! Forwards standard input or a terminal to a single command, through the `attach` subresource.

mod source;
mod terminal;

use std::{collections::BTreeSet, future::pending, io::IsTerminal};

use bytes::Bytes;
use futures::{
    StreamExt,
    future::{OptionFuture, join},
};
use http::{Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Pod;
use piecework_client::untyped::{ApiClient, Failure};
use piecework_jobs::{
    limits::CLEANUP_TIMEOUT,
    object::{
        access::main_container,
        fields::{has_terminal, owns, reads_stdin},
        status::find_main_state,
        watch::{Update, watch},
    },
    submit::created::CreatedJob,
};
use piecework_streaming::{
    CommandClient, ExitError, Outgoing, StreamOptions,
    negotiation::{SPDY, SPDY_COMMAND, STREAM_PROTOCOL_VERSION},
};
use tokio::{sync::oneshot, task::JoinSet, time::timeout};

use self::{
    source::{CHUNK_BYTES, InputSource},
    terminal::RawMode,
};
use super::RunRequest;
use crate::{Context, terminal::Terminal};

/// See "Canonical and noncanonical mode" in termios(3).
const MAX_TERMINAL_LINE_BYTES: usize = 4095;
/// Ctrl-D twice, because the first only sends an unfinished line.
const TERMINAL_EOF: &[u8] = b"\x04\x04";

/// Says why the command may not have received all of its input.
type ForwardResult = Result<(), Failure>;

/// A task that attaches to each attempt of a command. Dropping it detaches.
pub struct StdinForwarder {
    task: JoinSet<ForwardResult>,
    finished: oneshot::Sender<()>,
}

impl StdinForwarder {
    /// Starts forwarding if one of `jobs` needs it.
    pub fn start(context: &Context, request: &RunRequest, jobs: &[CreatedJob]) -> Self {
        let (mut task, (finished, has_finished)) = (JoinSet::new(), oneshot::channel());
        if let Some(job) = jobs.iter().find(|job| reads_stdin(&job.job))
            && let Some(client) = request.stdin_client.clone()
        {
            let job = job.clone();
            let terminal = context.terminal.clone();
            let session = Session {
                client,
                job,
                terminal,
                source: InputSource::default(),
                is_truncated: false,
            };
            task.spawn(session.follow_pods(context.client.clone(), has_finished));
        }
        Self { task, finished }
    }

    /// Resolves if the command cannot get its input, and would wait for it forever.
    pub async fn wait_for_failure(&mut self) -> Failure {
        match self.task.join_next().await {
            Some(Ok(Err(failure))) => failure,
            _ => pending().await,
        }
    }

    /// Waits for the terminal's last output after the Job has finished.
    ///
    /// # Errors
    ///
    /// Fails if the command's input may have been cut short.
    pub async fn finish(mut self) -> ForwardResult {
        drop(self.finished);
        let result = self.task.join_next().await.unwrap_or(Ok(Ok(())));
        result
            .map_err(|error| Failure::usage(format!("failed to forward standard input: {error}")))?
    }
}

struct Session {
    client: kube::Client,
    job: CreatedJob,
    terminal: Terminal,
    source: InputSource,
    /// Whether the latest attempt lost its connection before all input was delivered.
    is_truncated: bool,
}

impl Session {
    async fn follow_pods(
        mut self,
        client: ApiClient,
        finished: oneshot::Receiver<()>,
    ) -> ForwardResult {
        let mut changes = watch(&client, &self.job.pods_path).take_until(finished);
        let mut attached = BTreeSet::new();
        while let Some(change) = changes.next().await {
            for pod in list_running(change?) {
                let path = self.job.pod_path(&pod);
                if !owns(&self.job.job, &pod) || !attached.insert(path.clone()) {
                    continue;
                }
                // The server also refuses to attach to a command that has exited, which is no
                // error.
                if let Some(refusal) = self.attach(&path).await?
                    && timeout(CLEANUP_TIMEOUT, wait_for_exit(&client, &self.job, path))
                        .await
                        .is_err()
                {
                    return Err(Failure::usage(format!(
                        "cannot pass standard input to the command: {refusal}; this needs \
                         permission for pods/attach, or add < /dev/null if it reads none"
                    )));
                }
            }
        }
        let name = self.job.object.qualified_name();
        if self.is_truncated {
            return Err(Failure::usage(format!(
                "the connection to {name} was lost, so it may have read only part of its standard \
                 input; run it again"
            )));
        }
        Ok(())
    }

    /// Serves one attempt until it exits. Returns the reason if the server refuses.
    async fn attach(&mut self, pod_path: &str) -> Result<Option<String>, Failure> {
        let tty = has_terminal(&self.job.job);
        if !tty {
            self.source.rewind()?;
        }
        let CommandClient { stdin, mut stdout, resize, mut exit, .. } =
            match connect(&self.client, pod_path, &main_container(&self.job.job).name, tty).await {
                Ok(streams) => streams,
                Err(error) => return Ok(Some(error.to_string())),
            };
        let _raw_mode = tty.then(RawMode::enter);
        let receiving = async {
            while let Some(stream) = &mut stdout
                && let Some(bytes) = stream.recv().await
            {
                self.terminal.write(&bytes)?;
            }
            Ok::<_, Failure>(exit.wait().await)
        };
        let resizing =
            join(OptionFuture::from(resize.map(terminal::forward_size)), pending::<()>());
        let exit = tokio::select! {
            biased;
            exit = receiving => exit?,
            _ = resizing => return Ok(None),
            Err(failure) = send_input(&mut self.source, stdin, tty) => return Err(failure),
        };
        // If all input fits into the command's pipe, none of it can be waiting in a buffer that a
        // lost connection discards.
        let is_delivered = !tty && self.source.has_ended && self.source.total_bytes <= CHUNK_BYTES;
        match exit {
            Err(ExitError::Remote(reason)) => return Ok(Some(reason)),
            exit => self.is_truncated = exit.is_err() && !is_delivered,
        }
        Ok(None)
    }
}

fn list_running(update: Update<Pod>) -> Vec<Pod> {
    let mut pods = update.into_existing();
    pods.retain(|pod| find_main_state(pod).is_some_and(|state| state.running.is_some()));
    pods
}

async fn wait_for_exit(client: &ApiClient, job: &CreatedJob, pod_path: String) {
    let mut changes = watch(client, &job.pods_path);
    while let Some(Ok(change)) = changes.next().await {
        if list_running(change).iter().all(|pod| job.pod_path(pod) != pod_path) {
            return;
        }
    }
}

async fn send_input(
    source: &mut InputSource,
    stream: Option<Outgoing>,
    tty: bool,
) -> Result<(), Failure> {
    let Some(stream) = stream else { return Ok(()) };
    let is_typed_from_pipe = tty && !std::io::stdin().is_terminal();
    let mut line_bytes = 0;
    while let Some(chunk) = source.next().await? {
        for byte in if is_typed_from_pipe { &chunk[..] } else { &[] } {
            line_bytes = if *byte == b'\n' { 0 } else { line_bytes + 1 };
            if line_bytes > MAX_TERMINAL_LINE_BYTES {
                return Err(Failure::usage(
                    "a terminal would cut the long lines of this input; remove --tty",
                ));
            }
        }
        if stream.send(chunk).await.is_err() {
            return Ok(());
        }
    }
    if tty {
        // Closing the stream would hang up the terminal.
        let _ = stream.send(Bytes::from_static(TERMINAL_EOF)).await;
        pending::<()>().await;
    }
    stream.end().await;
    Ok(())
}

async fn connect(
    client: &kube::Client,
    pod_path: &str,
    container: &str,
    tty: bool,
) -> Result<CommandClient, Box<dyn std::error::Error + Send + Sync>> {
    // Without a terminal, the output comes from the log, which has it from the start.
    let query = format!("container={container}&stdin=true&stdout={tty}&tty={tty}");
    let request = Request::post(format!("{pod_path}/attach?{query}"))
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, SPDY)
        .header(STREAM_PROTOCOL_VERSION, SPDY_COMMAND)
        .body(kube::client::Body::empty())?;
    let response = client.send(request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(format!("the server responded with {}", response.status()).into());
    }
    let socket = TokioIo::new(hyper::upgrade::on(response).await?);
    Ok(CommandClient::open(socket, StreamOptions { stdin: true, stdout: tty, stderr: false, tty })
        .await)
}
