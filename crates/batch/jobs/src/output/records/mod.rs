//! Prints a command's output from its records while its Job runs (ADR 0065).
//!
//! The rows of the history decide what is printed. The journals of running items only let live
//! output start earlier. Every request can be repeated, so an outage loses nothing.

mod delivery;
mod earlier;
mod early_failures;
mod startup_cost;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use piecework_batch_api::{
    history::{Attempt, AttemptEntry, NODE_LOST_REASON, OutputState},
    items::{ItemIndexes, ItemOutcome, ItemRow, Parameters, Position},
};
use piecework_client::untyped::Failure;
use piecework_logs::Stream;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

pub(super) use self::delivery::RecordSource;
use self::{
    delivery::{Delivery, JournalFollower},
    earlier::EarlierResults,
    early_failures::EarlyFailures,
    startup_cost::StartupCost,
};
use super::{
    line_writer::{LineWriter, LogItem, OutputQueue},
    prefix::PrefixStyle,
    readers::OutputOrder,
};
use crate::{
    lease::ReaderLease,
    limits::{ITEM_PAGE_ROWS, MAX_LOG_STREAMS, RECORD_POLL_PERIOD},
    sweep::Share,
};

/// Prints the items of one Job.
pub(super) struct RecordReader {
    pub source: RecordSource,
    pub items: ItemIndexes,
    /// Results of earlier executions, which come first unless the order is that of the input.
    pub earlier: Arc<[Share]>,
    pub order: OutputOrder,
    pub queue: OutputQueue,
    pub style: PrefixStyle,
    pub parameters: Arc<Parameters>,
    /// Whether each item has its own container, and `--batch auto` could change that.
    pub could_batch: bool,
}

/// What a [`RecordReader`] has printed.
struct Printout {
    lease: ReaderLease,
    earlier: EarlierResults,
    done: BTreeSet<u32>,
    /// Items with a final outcome, whose rows are read again when it is their turn.
    ready: BTreeSet<u32>,
    /// The IDs of the printed attempts of other items.
    open: BTreeMap<u32, BTreeSet<String>>,
    /// By attempt ID.
    followers: BTreeMap<String, JournalFollower>,
    missing: Vec<u32>,
}

impl RecordReader {
    /// Prints until the Job has ended, and returns the items whose output was not whole. `running`
    /// names attempts to print live. Closing it means that the Job has probably ended.
    ///
    /// # Errors
    ///
    /// Fails if the server refuses to show the records.
    pub async fn run(
        &self,
        running: mpsc::UnboundedReceiver<Attempt>,
    ) -> Result<Vec<u32>, Failure> {
        let mut printout = Printout {
            lease: ReaderLease::acquire(&self.source.client, &self.source.record).await,
            earlier: EarlierResults::open(&self.source.client, &self.earlier).await,
            done: BTreeSet::new(),
            ready: BTreeSet::new(),
            open: BTreeMap::new(),
            followers: BTreeMap::new(),
            missing: Vec::new(),
        };
        let result = self.follow(&mut printout, running).await;
        printout.lease.release().await;
        printout.earlier.release().await;
        result.map(|()| printout.missing)
    }

    async fn follow(
        &self,
        printout: &mut Printout,
        mut running: mpsc::UnboundedReceiver<Attempt>,
    ) -> Result<(), Failure> {
        let mut cursor = String::new();
        let mut started = Vec::new();
        let mut is_observing = true;
        let mut failures = EarlyFailures::default();
        let mut startup = StartupCost::default();
        let mut next_read = Instant::now();
        loop {
            let next = self.items.nth(Position(printout.done.len() as i32));
            let end = next.filter(|_| self.order == OutputOrder::Input);
            self.print_earlier(printout, end.unwrap_or(u32::MAX)).await?;
            // The items before a running one must be printed first, so those are read at once.
            let may_wait = started.is_empty();
            let listens = is_observing && may_wait;
            let read = async {
                sleep_until(next_read).await;
                self.source.watch(&cursor, may_wait).await
            };
            let changes = tokio::select! {
                biased;
                count = running.recv_many(&mut started, usize::MAX), if listens => {
                    is_observing = count > 0;
                    next_read = Instant::now();
                    continue;
                }
                changes = read => changes?,
            };
            cursor = changes.cursor;
            if is_observing && !changes.has_more {
                next_read = Instant::now() + RECORD_POLL_PERIOD;
            }
            if !changes.has_ended
                && let Some(notice) = failures.observe(&changes.items, self.items.len())
            {
                self.queue.send(LogItem::Notice(notice)).await;
            }
            if self.could_batch
                && let Some(notice) = startup.observe(&changes.items, self.items.len())
            {
                self.queue.send(LogItem::Notice(notice)).await;
            }
            for row in changes.items {
                self.observe(printout, row).await?;
            }
            let has_ended = changes.has_ended && !changes.has_more;
            if !changes.has_more {
                let settled = ItemIndexes::parse(&changes.settled).unwrap_or_default();
                let open = printout.open.keys().copied().filter(|_| has_ended);
                let due = settled.iter().chain(open).filter(|index| !printout.done.contains(index));
                printout.ready.extend(due);
                started.drain(..).for_each(|attempt| self.follow_journal(printout, attempt));
            }
            self.print_ready(printout, has_ended).await?;
            if has_ended {
                return self.print_earlier(printout, u32::MAX).await;
            }
        }
    }

    async fn observe(&self, printout: &mut Printout, row: ItemRow) -> Result<(), Failure> {
        if printout.done.contains(&row.index) {
            return Ok(());
        }
        // A node can deliver the output after the attempt.
        let has_output =
            row.find_chosen().is_some_and(|entry| entry.attempt.output != OutputState::Unreported);
        if row.outcome == ItemOutcome::Pending || !has_output {
            self.print_attempts(printout, &row, false).await;
        } else if self.is_due(row.index, printout.done.len()) {
            self.print_earlier(printout, row.index).await?;
            self.print_item(printout, &row).await;
        } else {
            printout.ready.insert(row.index);
        }
        Ok(())
    }

    /// Returns whether an item may follow `count` printed ones.
    fn is_due(&self, index: u32, count: usize) -> bool {
        self.order != OutputOrder::Input || self.items.nth(Position(count as i32)) == Some(index)
    }

    async fn print_ready(&self, printout: &mut Printout, has_ended: bool) -> Result<(), Failure> {
        loop {
            let turns = printout.ready.iter().zip(printout.done.len()..);
            let due = turns.take_while(|(index, count)| has_ended || self.is_due(**index, *count));
            let due = Vec::from_iter(due.map(|(index, _)| *index).take(ITEM_PAGE_ROWS));
            if due.is_empty() {
                return Ok(());
            }
            for row in self.source.list(&due).await? {
                self.print_earlier(printout, row.index).await?;
                self.print_item(printout, &row).await;
            }
        }
    }

    async fn print_item(&self, printout: &mut Printout, row: &ItemRow) {
        self.print_attempts(printout, row, true).await;
        if row.outcome == ItemOutcome::Succeeded && row.chosen.is_none() {
            printout.missing.push(row.index);
        }
        if row.outcome == ItemOutcome::Stopped
            && let Some(AttemptEntry { attempt, .. }) = row.find_chosen()
            && let Some(index) = attempt.index
        {
            let input = attempt.input.as_ref().map(|input| self.parameters.describe(input));
            self.queue.send(LogItem::Stopped(input.unwrap_or_else(|| index.to_string()))).await;
        }
        printout.open.remove(&row.index);
        printout.ready.remove(&row.index);
        printout.done.insert(row.index);
        if printout.missing.last() != Some(&row.index) {
            printout.lease.mark_delivered(row.index);
        }
    }

    /// Prints the new attempts of an item. Unless the output is live, only its result has stdout.
    /// The stderr of the others tells why the item had to run again.
    async fn print_attempts(&self, printout: &mut Printout, row: &ItemRow, is_final: bool) {
        let is_live = self.order == OutputOrder::Live;
        let has_result = matches!(row.outcome, ItemOutcome::Succeeded | ItemOutcome::Failed);
        let printed = printout.open.entry(row.index).or_default();
        for (position, entry) in row.attempts.iter().enumerate() {
            let attempt = &entry.attempt;
            let is_chosen = row.chosen == Some(position);
            let may_be_result = is_chosen || attempt.has_succeeded();
            let must_wait =
                attempt.output == OutputState::Unreported || (may_be_result && !is_live);
            if (must_wait && !is_final) || !printed.insert(attempt.id()) {
                continue;
            }
            let result = match printout.followers.remove(&attempt.id()) {
                Some(follower) => follower.complete(&self.source, entry).await,
                None if attempt.reason == NODE_LOST_REASON => Ok(()),
                None if is_live => self.start_live(attempt).complete(&self.source, entry).await,
                None => {
                    self.print_whole(&self.source, &self.parameters, entry, is_chosen && has_result)
                        .await
                }
            };
            if let Err(problem) = result
                && (attempt.has_succeeded()
                    || (is_chosen && has_result && attempt.checksum.is_some()))
            {
                printout.missing.push(row.index);
                let note = format!("the output of item {} {problem}", row.index);
                self.queue.send(LogItem::Incomplete(note)).await;
            }
        }
    }

    /// Prints stdout and then stderr. Reading the record twice needs no room for a copy.
    async fn print_whole(
        &self,
        source: &RecordSource,
        parameters: &Parameters,
        entry: &AttemptEntry,
        with_stdout: bool,
    ) -> Result<(), String> {
        let start = |stream| {
            let prefix = self.style.format_item(&entry.attempt, parameters);
            Delivery::new(LineWriter::alone(self.queue.clone(), prefix), Some(stream))
        };
        if with_stdout {
            let mut stdout = start(Stream::Stdout);
            stdout.complete(source, entry).await?;
            if !stdout.has_skipped {
                return Ok(());
            }
        }
        start(Stream::Stderr).complete(source, entry).await
    }

    fn start_live(&self, attempt: &Attempt) -> Delivery {
        let prefix = self.style.format_item(attempt, &self.parameters);
        Delivery::new(LineWriter::new(self.queue.clone(), prefix), None)
    }

    /// An attempt that is not followed is printed when its record arrives.
    fn follow_journal(&self, printout: &mut Printout, attempt: Attempt) {
        let index = attempt.index.unwrap_or(0);
        let id = attempt.id();
        let is_printed = printout.done.contains(&index)
            || printout.open.get(&index).is_some_and(|printed| printed.contains(&id));
        if !is_printed && printout.followers.len() < MAX_LOG_STREAMS {
            printout.followers.entry(id).or_insert_with(|| {
                JournalFollower::start(self.source.clone(), self.start_live(&attempt), attempt)
            });
        }
    }
}
