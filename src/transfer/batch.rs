//! The items of one Pod: chooses those that are left, and records their attempts.

use std::env;

use anyhow::{Context, ensure};
use piecework_agent::JournalReader;
use piecework_batch_api::{
    history::{Attempt, STOPPED_REASON},
    items::{InputChunk, Inputs, ItemIndexes},
    transfer::{INTERRUPTED_EXIT_CODE, POD_VARIABLES, Transfer, select_batch},
};
use piecework_client::clock::{Clock, SystemClock};
use piecework_content::BlobStore;
use piecework_jobs::history::bucket::{
    REFUSED_EXIT_CODE,
    records::{Record, RecordLog, Tallies},
};
use piecework_runner::{
    exit::{ExitCause, ItemExit},
    plan::PlannedItem,
};

use super::files::PodStore;

/// After this many interruptions the next counts as a failure, because the item may be their cause.
const MAX_INTERRUPTIONS: u32 = 10;
const KILLED_EXIT_CODE: u8 = 137;

/// The items of one completion index, and their records.
pub struct Batch<'a> {
    transfer: &'a Transfer,
    store: &'a PodStore,
    log: RecordLog,
    indexes: Vec<u32>,
    tallies: Tallies,
    /// The fields that all attempts of this Pod share.
    identity: Attempt,
    /// The exit code of the last item that has failed here.
    failure_code: Option<i32>,
}

impl<'a> Batch<'a> {
    /// Reads what earlier Pods of the same completion index have recorded. Saves the Job.
    pub async fn load(transfer: &'a Transfer, store: &'a PodStore) -> anyhow::Result<Self> {
        let [pod, pod_uid, node, job_name, job_uid, number] =
            POD_VARIABLES.map(|(name, _)| env::var(name).unwrap_or_default());
        ensure!(!job_uid.is_empty(), "the Pod has no label batch.kubernetes.io/controller-uid");
        store.save_job(&transfer.job_template, &job_name, &job_uid).await?;
        let (number, indexes) = match &transfer.indexes {
            Some(digest) => {
                let text = store.blobs.get_bytes(&digest.parse()?, u64::MAX).await?;
                let all = ItemIndexes::parse(str::from_utf8(&text)?)?;
                let number = number.parse().context("the Pod has no completion index")?;
                (number, select_batch(&all, transfer.batch_size, number).collect())
            }
            None => (0, vec![0]),
        };
        let mut log = RecordLog::new(store.bucket.clone(), &job_uid, Some(number));
        let mut tallies = Tallies::default();
        log.read_new(None, |entries| {
            entries.iter().for_each(|entry| tallies.add(&entry.attempt));
            Ok(())
        })
        .await?;
        let identity = Attempt {
            pod,
            pod_uid,
            node,
            container: transfer.container.clone(),
            created_at: SystemClock.now(),
            ..Attempt::default()
        };
        Ok(Self { transfer, store, log, indexes, tallies, identity, failure_code: None })
    }

    /// Returns the items that have not succeeded and have an attempt left.
    pub async fn plan_items(&self) -> anyhow::Result<Vec<PlannedItem>> {
        let inputs = self.transfer.inputs.as_deref().map(Inputs::parse).transpose()?;
        let mut chunk: Option<InputChunk> = None;
        let mut items = Vec::new();
        for &index in &self.indexes {
            let tally = self.tallies.get(index);
            if tally.has_succeeded || tally.failures > self.transfer.retries {
                continue;
            }
            if let Some(inputs) = &inputs
                && chunk.as_ref().is_none_or(|chunk| chunk.line(index).is_none())
            {
                chunk =
                    Some(self.store.fetch_chunk(&self.transfer.namespace, inputs, index).await?);
            }
            let input = chunk.as_ref().and_then(|chunk| chunk.line(index));
            let values = self.transfer.list_values(index, input);
            items.push(PlannedItem { index, input: input.map(str::to_owned), values });
        }
        Ok(items)
    }

    /// Records the items that have finished since the last call, and lets the runner continue.
    pub async fn record_finished(&mut self, journal: &mut JournalReader) -> anyhow::Result<()> {
        // Reading first keeps a fast runner from delaying the write indefinitely.
        let finished = Vec::from_iter(std::iter::from_fn(|| journal.read_finished(&self.identity)));
        let mut records = Vec::new();
        for (attempt, output) in finished {
            records.push(self.store.build_record(attempt, output.open()?.into_reader()).await?);
        }
        self.append(records).await?;
        journal.acknowledge();
        Ok(())
    }

    /// Records the item that the runner left unfinished when it ended with `exit`, if there is one.
    pub async fn record_last(
        &mut self,
        journal: &JournalReader,
        exit: ItemExit,
        is_stopped: bool,
    ) -> anyhow::Result<()> {
        let reason = match exit.cause {
            _ if is_stopped => STOPPED_REASON,
            ExitCause::Exited if exit.code == KILLED_EXIT_CODE => "OOMKilled",
            cause => cause.to_reason(1),
        };
        let container = Attempt {
            finished_at: SystemClock.now(),
            exit_code: Some(exit.code.into()),
            reason: reason.into(),
            message: exit.message,
            failed: true,
            ..self.identity.clone()
        };
        let Some((mut attempt, output)) = journal.read_last(&container).pop() else {
            return Ok(());
        };
        let earlier = self.tallies.get(attempt.index.unwrap_or(0));
        if is_stopped && earlier.interruptions < MAX_INTERRUPTIONS {
            attempt.mark_interrupted();
        }
        let record = self.store.build_record(attempt, output.open()?.into_reader()).await?;
        self.append(vec![record]).await
    }

    async fn append(&mut self, mut records: Vec<Record>) -> anyhow::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        for Record { entry, .. } in &mut records {
            entry.attempt.index.take_if(|_| self.transfer.indexes.is_none());
        }
        self.store.blobs.retry(|| self.log.append(&records)).await?;
        for Record { entry, .. } in &records {
            self.tallies.add(&entry.attempt);
            if entry.attempt.failed {
                self.failure_code = entry.attempt.exit_code;
            }
        }
        Ok(())
    }

    /// Returns the container's exit code, which is 0 only if every item has a recorded success.
    pub fn choose_exit_code(&self, is_stopped: bool) -> u8 {
        let tallies = self.indexes.iter().map(|index| self.tallies.get(*index));
        let mut open = tallies.filter(|tally| !tally.has_succeeded).peekable();
        if open.peek().is_none() {
            return 0;
        }
        if is_stopped && open.any(|tally| tally.failures <= self.transfer.retries) {
            return INTERRUPTED_EXIT_CODE;
        }
        let code = self.failure_code.and_then(|code| u8::try_from(code).ok());
        code.filter(|code| ![0, INTERRUPTED_EXIT_CODE, REFUSED_EXIT_CODE].contains(code))
            .unwrap_or(1)
    }
}
