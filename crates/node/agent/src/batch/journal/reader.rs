//! Turns the journals of a runner into attempts and progress. The methods block.
//!
//! The container can write anything to them. Frames name an item only by its position in the plan,
//! so it can misreport only its own items, each once. A journal ends at its first invalid frame.

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use piecework_api::text::truncate;
use piecework_batch_api::{
    history::{Attempt, OutputState},
    items::{ItemIndexes, batch::Progress},
};
use piecework_client::clock::{Clock, SystemClock};
use piecework_logs::Checksum;
use piecework_runner::{
    exit::{ExitCause, ItemExit},
    handover,
    journal::{FIRST_FRAME, Frame, HeaderField, Journal, format_name},
    plan::{PLAN_FILE, Plan},
};
use piecework_snapshot::named_files;

use super::output::{ItemOutput, to_timestamp};
use crate::{devices::meter::GpuSamples, limits::STATUS_TEXT_BYTES};

/// Larger CPU times and memory sizes are not believed, so that sums of them cannot overflow.
const MAX_USAGE: u64 = 1 << 46;
/// Freeing less output would return hardly a block.
const MIN_FREED_BYTES: u64 = 16 << 10;

/// An item that has started and has no result.
struct RunningItem {
    position: usize,
    started_at: Timestamp,
    /// The offsets of its output so far.
    frames: Range<u64>,
    checksum: Checksum,
    is_freed: bool,
    /// Whether a `Release` may lie among its frames.
    has_release: bool,
}

/// A position in the journal of one slot.
struct SlotReader {
    journal: Arc<Journal>,
    offset: u64,
    /// How many of its items have a result.
    finished: usize,
    acknowledged: usize,
    /// The offsets and size of each large output that waits for its acknowledgement.
    unfreed: Vec<(Range<u64>, u64)>,
    running: Option<RunningItem>,
    /// When its previous item ended. Those cannot overlap, so no time is charged twice.
    idle_since: Timestamp,
    has_ended: bool,
}

impl SlotReader {
    fn open(path: &Path) -> io::Result<Self> {
        let journal = Arc::new(Journal::open(path)?);
        Ok(SlotReader {
            acknowledged: journal.get(HeaderField::Acknowledged) as usize,
            journal,
            offset: FIRST_FRAME,
            finished: 0,
            unfreed: Vec::new(),
            running: None,
            idle_since: Timestamp::UNIX_EPOCH,
            has_ended: false,
        })
    }
}

/// The positions in the journals of a Pod, with the results up to there.
pub struct JournalReader {
    slots: Vec<SlotReader>,
    /// The slot that is read next, so that a full page starves none.
    current: usize,
    directory: PathBuf,
    /// Without items, the container's exit is the result of the only one.
    plan: Plan,
    /// The positions of the items that have started, with whether each finished one succeeded.
    results: BTreeMap<usize, Option<bool>>,
    /// The items that the runner will not start. Other Pods run them. They are no longer in `plan`.
    released: ItemIndexes,
    /// The [`Attempt::named_files`] of the only item, which the container's exit does not have.
    named_files: String,
    elapsed: Duration,
    /// Converts the times that the runner has recorded.
    pub(super) clock: Arc<dyn Clock>,
    pub(super) gpu_samples: GpuSamples,
}

impl JournalReader {
    /// Opens the files in a runner's directory.
    ///
    /// # Errors
    ///
    /// Fails with `NotFound` if the container was never created.
    pub fn open(directory: &Path, is_batch: bool) -> io::Result<Self> {
        let plan = if is_batch { Plan::load(&directory.join(PLAN_FILE))? } else { Plan::default() };
        let open = |slot| SlotReader::open(&directory.join(format_name(slot)));
        Ok(JournalReader {
            slots: (0..plan.slots.max(1)).map(open).collect::<io::Result<_>>()?,
            current: 0,
            directory: directory.to_owned(),
            plan,
            results: BTreeMap::new(),
            released: ItemIndexes::default(),
            named_files: String::new(),
            elapsed: Duration::ZERO,
            clock: Arc::new(SystemClock),
            gpu_samples: GpuSamples::default(),
        })
    }

    /// Returns a finished item that has not been acknowledged. `identity` has the fields that all
    /// items share.
    pub fn read_finished(&mut self, identity: &Attempt) -> Option<(Attempt, ItemOutput)> {
        for _ in 0..self.slots.len() {
            if let Some(item) = self.read_slot(self.current, identity) {
                return Some(item);
            }
            self.current = (self.current + 1) % self.slots.len();
        }
        None
    }

    fn read_slot(&mut self, number: usize, identity: &Attempt) -> Option<(Attempt, ItemOutput)> {
        loop {
            let (time, exit) = self.read_until_exit(number)?;
            if self.plan.items.is_empty() {
                self.named_files = limit_named_files(&exit);
                continue;
            }
            let time = self.clock.convert_real(to_timestamp(time));
            let (mut attempt, output) =
                self.describe_running(&self.slots[number], add_exit(identity, time, &exit))?;
            let item = self.finish_slot(number, exit.has_succeeded(), attempt.finished_at)?;
            if matches!(exit.cause, ExitCause::StartError | ExitCause::ProgramNotFound) {
                attempt.started_at = None;
            }
            if exit.cause == ExitCause::Skipped {
                attempt.started_at = None;
                attempt.exit_code = None;
            }
            if exit.cause.is_cancellation() {
                attempt.mark_interrupted();
            }
            // A restarted agent must find the `Release` again. Clients may still be reading the
            // last item, and the journal is about to be removed anyway.
            let is_kept = item.has_release || item.position + 1 == self.plan.items.len();
            let bytes = exit.checksum.count_bytes();
            let slot = &mut self.slots[number];
            if bytes >= MIN_FREED_BYTES && !is_kept {
                slot.unfreed.push((output.frames.clone(), bytes));
            }
            if slot.finished > slot.acknowledged {
                return Some((attempt, output));
            }
        }
    }

    fn read_until_exit(&mut self, number: usize) -> Option<(u64, ItemExit)> {
        let slot = &mut self.slots[number];
        while !slot.has_ended {
            let mut end = slot.offset;
            let next = self.results.last_key_value().map_or(0, |(position, _)| position + 1);
            match (slot.journal.read_frame(&mut end)?, &mut slot.running) {
                (Frame::Start { time, position }, None) => {
                    let position = position.map_or(next, |position| position as usize);
                    if position >= self.plan.items.len().max(1)
                        || self.results.contains_key(&position)
                    {
                        return None;
                    }
                    self.results.insert(position, None);
                    slot.running = Some(RunningItem {
                        position,
                        started_at: self
                            .clock
                            .convert_real(to_timestamp(time))
                            .max(slot.idle_since),
                        frames: end..end,
                        checksum: Checksum::default(),
                        is_freed: false,
                        has_release: false,
                    });
                }
                (Frame::Output { stream, bytes, .. }, Some(item)) if !item.is_freed => {
                    item.checksum.update(stream, &bytes);
                    item.frames.end = end;
                }
                (Frame::Output { .. } | Frame::Freed { .. }, Some(item)) => item.is_freed = true,
                (Frame::Release { position }, running) if self.released.is_empty() => {
                    let position = position.map_or(next, |position| position as usize);
                    if !(next.max(1)..=self.plan.items.len()).contains(&position) {
                        return None;
                    }
                    let rest = self.plan.items.drain(position..);
                    self.released = rest.map(|item| item.index).collect();
                    if let Some(item) = running {
                        item.has_release = true;
                    }
                }
                (Frame::Exit { time, exit }, Some(item))
                    if item.is_freed || item.checksum == exit.checksum =>
                {
                    item.checksum = exit.checksum;
                    slot.offset = end;
                    return Some((time, exit));
                }
                (Frame::End, _) => slot.has_ended = true,
                _ => return None,
            }
            slot.offset = end;
        }
        None
    }

    /// Counts the slots that have written some frames, but whose last one has not been read.
    pub fn count_open_slots(&self) -> usize {
        self.slots.iter().filter(|slot| slot.offset > FIRST_FRAME && !slot.has_ended).count()
    }

    /// Returns whether the runner's last frames have been read. An unused slot has none.
    pub fn has_ended(&self) -> bool {
        self.slots.iter().any(|slot| slot.has_ended) && self.count_open_slots() == 0
    }

    /// Returns whether any journal has this flag.
    pub(super) fn has_flag(&self, field: HeaderField) -> bool {
        self.slots.iter().any(|slot| !slot.has_ended && slot.journal.get(field) == 1)
    }

    /// Builds the attempts of the items that were running when the container ended. Their outcome
    /// is the container's.
    pub fn read_last(&self, container: &Attempt) -> Vec<(Attempt, ItemOutput)> {
        let read = |slot: &SlotReader| {
            let mut attempt = container.clone();
            let position = slot.running.as_ref()?.position;
            attempt.files = handover::find_stored(&self.directory, position as u32);
            attempt.named_files.clone_from(&self.named_files);
            if !self.plan.items.is_empty() {
                // The container's usage includes other items, so it is dropped. After an OOM kill,
                // however, the peak of memory is this item's.
                attempt.cpu_microseconds = None;
                attempt.peak_memory_bytes.take_if(|_| container.reason != "OOMKilled");
            }
            self.describe_running(slot, attempt)
        };
        self.slots.iter().filter_map(read).collect()
    }

    /// Sets the result of the running items.
    pub fn finish_running(&mut self, has_succeeded: bool, time: Timestamp) {
        for number in 0..self.slots.len() {
            self.finish_slot(number, has_succeeded, time);
        }
    }

    fn finish_slot(
        &mut self,
        number: usize,
        has_succeeded: bool,
        time: Timestamp,
    ) -> Option<RunningItem> {
        let slot = &mut self.slots[number];
        let item = slot.running.take()?;
        slot.finished += 1;
        slot.idle_since = time;
        self.results.insert(item.position, Some(has_succeeded));
        self.gpu_samples.discard_until(time);
        self.elapsed +=
            Duration::try_from(time.duration_since(item.started_at)).unwrap_or_default();
        Some(item)
    }

    /// Tells the runner that the history has all items read so far, and frees their output.
    pub fn acknowledge(&mut self) {
        for slot in &mut self.slots {
            if slot.finished > slot.acknowledged
                && slot.journal.set(HeaderField::Acknowledged, slot.finished as u64).is_ok()
            {
                slot.acknowledged = slot.finished;
            }
            for (frames, bytes) in slot.unfreed.drain(..) {
                let _ = slot.journal.free(frames, bytes);
            }
        }
    }

    /// Returns whether the batch has a time slice, and items that have not started.
    pub fn may_release(&self) -> bool {
        self.plan.time_slice.is_some() && self.results.len() < self.plan.items.len()
    }

    /// Summarizes the frames read so far.
    pub fn to_progress(&self) -> Progress {
        let select = |wanted: Option<bool>| -> ItemIndexes {
            let results = self.results.iter().filter(|(_, result)| **result == wanted);
            let items = results.filter_map(|(position, _)| self.plan.items.get(*position));
            items.map(|item| item.index).collect()
        };
        Progress {
            succeeded: select(Some(true)),
            failed: select(Some(false)),
            running: select(None),
            released: self.released.clone(),
            elapsed: self.elapsed,
        }
    }

    /// Adds the slot's running item to `attempt`, and locates its output.
    fn describe_running(
        &self,
        slot: &SlotReader,
        mut attempt: Attempt,
    ) -> Option<(Attempt, ItemOutput)> {
        let running = slot.running.as_ref()?;
        if let Some(item) = self.plan.items.get(running.position) {
            attempt.index = Some(item.index);
            attempt.input = item.input.clone();
            attempt.started_at = Some(running.started_at);
            attempt.finished_at = attempt.finished_at.max(running.started_at);
            self.gpu_samples.add_peak(&mut attempt);
        }
        if running.position > 0 {
            attempt.pull_started_at = None;
            attempt.pull_finished_at = None;
        }
        attempt.checksum = Some(running.checksum.to_string());
        let mut frames = running.frames.clone();
        if running.is_freed {
            attempt.output = OutputState::Dropped;
            frames = 0..0;
        }
        Some((attempt, ItemOutput { journal: Arc::clone(&slot.journal), frames }))
    }
}

/// Applies the runner's size limit again, because an item can write to the journal itself.
fn limit_named_files(exit: &ItemExit) -> String {
    match exit.named_files.len() {
        ..=named_files::MAX_RECORD_BYTES => exit.named_files.clone(),
        _ => named_files::OVERFLOW.into(),
    }
}

fn add_exit(identity: &Attempt, time: Timestamp, exit: &ItemExit) -> Attempt {
    Attempt {
        finished_at: time,
        exit_code: Some(exit.code.into()),
        reason: exit.cause.to_reason(exit.code.into()).to_owned(),
        message: truncate(&exit.message, STATUS_TEXT_BYTES).to_owned(),
        failed: !exit.has_succeeded(),
        // The item ended by itself, even if its container was interrupted later.
        interrupted: false,
        cpu_microseconds: exit.cpu_microseconds.filter(|time| *time <= MAX_USAGE),
        peak_memory_bytes: exit.peak_memory_bytes.filter(|size| *size <= MAX_USAGE),
        files: exit.files.map(String::from),
        named_files: limit_named_files(exit),
        ..identity.clone()
    }
}
