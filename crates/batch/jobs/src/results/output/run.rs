//! Merges the output of a run's Jobs into one queue.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures::StreamExt;
use parking_lot::Mutex;
use piecework_batch_api::{
    attempts::is_command,
    history::{Attempt, ContainerRole},
    items::{ItemChanges, ItemOutcome, ItemRow, Parameters},
};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_explain::text::neutralize;
use tokio::{
    sync::{SetOnce, mpsc},
    task::JoinSet,
};

pub use super::line_writer::RunEvent;
use super::{
    advice::Adviser,
    line_writer::{LineWriter, OutputQueue},
    missing::MissingOutput,
    reader::{AttemptSelection, OutputOrder, OutputReader, OutputSink},
};
use crate::{
    command::gang::uses_gang,
    limits::LOG_QUEUE_CHUNKS,
    object::{
        access::{job_spec, pod_spec},
        fields::{has_retries, has_terminal, is_plain_command, is_single_command},
        status::is_parallel,
    },
    results::source::{Chunk, Output, ReadOptions},
    submit::created::CreatedJob,
};

/// The readers of a run. Jobs are identified by their position in the run.
pub struct RunOutput {
    /// How many readers have not reported [`RunEvent::Finished`].
    unfinished: usize,
    _readers: JoinSet<()>,
    stop: Arc<SetOnce<()>>,
    queue: OutputQueue,
    events: mpsc::Receiver<RunEvent>,
}

impl RunOutput {
    /// Starts to read. Without `prefix`, only manifests that run several Pods get line prefixes.
    /// `is_terminal` describes stdout and stderr, and `is_own_file` is set if only stdout is a file.
    pub fn start(
        client: &ApiClient,
        jobs: &[CreatedJob],
        prefix: bool,
        order: OutputOrder,
        is_terminal: [bool; 2],
        is_own_file: bool,
    ) -> Self {
        let only = jobs.first().filter(|_| jobs.len() == 1);
        let order = only.map_or(OutputOrder::Live, |one| {
            resolve_order(order, one, is_terminal[0], is_own_file)
        });
        let is_single =
            only.is_some_and(|one| is_single_command(&one.job) && one.earlier.is_empty());
        let is_unbuffered = is_single && order == OutputOrder::Live && !prefix;
        let (sender, events) = mpsc::channel(LOG_QUEUE_CHUNKS);
        let queue = OutputQueue::new(sender, is_terminal, is_unbuffered);
        let stop = Arc::new(SetOnce::new());
        let mut readers = JoinSet::new();
        // The output of a command with a terminal comes through that terminal.
        for (position, created) in
            jobs.iter().enumerate().filter(|(_, one)| !has_terminal(&one.job))
        {
            let is_command = is_command(&created.job.metadata);
            let sink = Arc::new(RunSink {
                queue: queue.clone(),
                is_command,
                has_prefix: prefix || jobs.len() > 1 || (!is_command && is_parallel(&created.job)),
                is_whole: order != OutputOrder::Live,
                first_pod: OnceLock::new(),
                adviser: is_command.then(|| Mutex::new(Adviser::new(&created.job))),
            });
            let selection =
                AttemptSelection { skips_children: true, ..AttemptSelection::default() };
            let options = ReadOptions { consumes: true, ..ReadOptions::default() };
            let reader = OutputReader::new(client, sink, order, selection, options);
            let reading = read_job(client.clone(), created.clone(), reader, stop.clone());
            let queue = queue.clone();
            readers.spawn(
                async move { queue.send(RunEvent::Finished(position, reading.await)).await },
            );
        }
        Self { unfinished: readers.len(), _readers: readers, stop, queue, events }
    }

    /// Waits for the next event.
    pub async fn next(&mut self) -> RunEvent {
        let event = self.events.recv().await.expect("`self` holds a sender");
        self.unfinished -= usize::from(matches!(event, RunEvent::Finished(..)));
        event
    }

    /// Makes the readers print what exists and finish, although their Jobs have not ended.
    pub fn stop(&self) {
        let _ = self.stop.set(());
    }

    /// Returns `true` once all readers have finished. Each does so by itself when its Job has ended.
    pub fn has_finished(&self) -> bool {
        self.unfinished == 0
    }

    /// Returns `true` for a single command, whose output is passed on without waiting for lines.
    pub fn is_unbuffered(&self) -> bool {
        self.queue.is_unbuffered
    }

    /// Returns `true` if several attempts of a single command have written to a file or pipe.
    pub fn has_repeated_stdout(&self) -> bool {
        !self.queue.is_terminal[0] && self.queue.count_unbuffered_writers() > 1
    }
}

/// Returns the order in which the only Job of a run is printed. A gang is always live, because
/// whether a member's output is final is known only when the Job ends. So is a manifest, whose
/// output is a log, unless a file is to get the result of its only container.
fn resolve_order(
    order: OutputOrder,
    created: &CreatedJob,
    stdout_is_terminal: bool,
    is_own_file: bool,
) -> OutputOrder {
    let job = &created.job;
    // A file or pipe must not get the output of an attempt that is then repeated.
    let must_wait = !stdout_is_terminal && has_retries(job);
    let is_live =
        order == OutputOrder::Live || (is_single_command(job) && created.earlier.is_empty());
    let pod = pod_spec(job);
    let containers = pod.containers.len() + pod.init_containers.as_ref().map_or(0, Vec::len);
    let has_one_result = !is_command(&job.metadata) && !is_parallel(job) && containers == 1;
    match order {
        _ if has_one_result && is_own_file && must_wait => OutputOrder::Finished,
        _ if !is_plain_command(job) || uses_gang(job) => OutputOrder::Live,
        OutputOrder::Input => order,
        _ if is_live && !must_wait => OutputOrder::Live,
        // With `-j1`, a short output must not overtake a long one that is still being read.
        _ if job_spec(job).parallelism == Some(1) => OutputOrder::Input,
        _ => OutputOrder::Finished,
    }
}

async fn read_job(
    client: ApiClient,
    created: CreatedJob,
    mut reader: OutputReader,
    stop: Arc<SetOnce<()>>,
) -> Result<MissingOutput, Failure> {
    let source = created.open_source(&client).await?;
    let mut earlier = created.open_earlier_rows(&client).await?;
    let result = reader.follow(&source, &mut earlier, async { *stop.wait().await }).await;
    earlier.release().await;
    result.map(|()| reader.finish())
}

/// Turns the output of one Job into events.
struct RunSink {
    queue: OutputQueue,
    is_command: bool,
    has_prefix: bool,
    /// Whether one attempt is printed at a time.
    is_whole: bool,
    /// The UID of the Pod that was printed first.
    first_pod: OnceLock<String>,
    adviser: Option<Mutex<Adviser>>,
}

impl RunSink {
    fn format_prefix(&self, attempt: &Attempt, parameters: &Parameters) -> String {
        let Attempt { pod, pod_uid, container, .. } = attempt;
        // The lines of a manifest's retry must be told from those of the Pod before it.
        let is_retry = !self.is_command
            && !self.is_whole
            && self.first_pod.get_or_init(|| pod_uid.clone()) != pod_uid;
        if !self.has_prefix && !is_retry {
            return String::new();
        }
        match describe_item(attempt, parameters).filter(|_| self.is_command) {
            Some(item) => format!("[{item}] "),
            None => format!("[{pod}/{container}] "),
        }
    }
}

/// Returns an item's input, or else its index.
fn describe_item(attempt: &Attempt, parameters: &Parameters) -> Option<String> {
    let input = attempt.input.as_deref().map(|input| neutralize(&parameters.describe(input)));
    input.or(attempt.index.map(|index| index.to_string()))
}

#[async_trait]
impl OutputSink for RunSink {
    async fn write(
        &self,
        attempt: &Attempt,
        parameters: &Parameters,
        mut output: Output,
    ) -> Result<(), Failure> {
        let prefix = self.format_prefix(attempt, parameters);
        let is_result = attempt.container_role == ContainerRole::Main;
        let mut lines = LineWriter::new(self.queue.clone(), prefix, self.is_whole, is_result);
        while let Some(chunk) = output.next().await {
            if let Chunk::Data(stream, bytes) = chunk {
                lines.write(stream, bytes).await?;
            }
        }
        lines.finish().await
    }

    async fn observe(&self, changes: &ItemChanges) {
        let notices = self.adviser.as_ref().map(|adviser| adviser.lock().observe(changes));
        for notice in notices.unwrap_or_default() {
            self.queue.send(RunEvent::Notice(notice)).await;
        }
    }

    async fn finish_item(&self, row: &ItemRow, parameters: &Parameters) {
        let last =
            row.find_chosen().filter(|_| self.is_command && row.outcome == ItemOutcome::Stopped);
        let Some(attempt) = last.map(|entry| &entry.attempt) else { return };
        if let Some(item) = describe_item(attempt, parameters) {
            let label = if attempt.input.is_some() { "" } else { "index " };
            self.queue.send(RunEvent::Stopped(format!("{label}{item}"))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_has_no_control_characters() {
        let attempt = Attempt { input: Some("\x1b[2Jx\r".into()), ..Attempt::default() };
        assert_eq!(describe_item(&attempt, &Parameters::default()).unwrap(), r"\u{1b}[2Jx\r");
    }
}
