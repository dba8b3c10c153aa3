//! Streams the output of one item from its journal.
//!
//! The stream has no gaps. If a part has been freed, it fails, and the client reads the stored
//! output from the history instead.
//!
//! A *consumer* is a client that lets the node free the output that it has received. It confirms
//! that output with the offset of its next request. When the runner waits for disk space, the node
//! therefore ends the stream, to make the consumer send another request.

use std::{io, path::Path};

use bytes::Bytes;
use piecework_logs::{RecordEncoder, TextDecoder};
use piecework_runner::{
    journal::{FIRST_FRAME, Frame, HeaderField, Journal, MIN_CONSUMED_BYTES, format_name},
    plan::{PLAN_FILE, Plan},
};
use tokio::{sync::mpsc, time::sleep};

use super::output::to_timestamp;
use crate::{
    host::disk,
    limits::{LOG_FOLLOW_PERIOD, LOG_READ_BYTES},
    logs::{options::LogOptions, watch::LogWatch},
};

/// A position in the output of an item. The methods block unless they are async.
pub struct LiveItem {
    journal: Journal,
    watch: LogWatch,
    /// The offset of the item's first frame of output.
    start: u64,
    offset: u64,
    /// The item's output before `offset`, in bytes.
    position: u64,
    /// The output that the client already has, in bytes.
    skipped: u64,
    /// The values of `offset` and `position` after the last frame that the client has confirmed.
    confirmed: (u64, u64),
    /// Whether confirmed output may be freed when the runner waits for disk space.
    consumes: bool,
    encoder: RecordEncoder,
    has_ended: bool,
}

impl LiveItem {
    /// Finds an item in the journal in `directory`. `index` matters only in a batch.
    ///
    /// # Errors
    ///
    /// Fails if there is no journal, or its batch has not reached the item.
    pub fn open(directory: &Path, index: u32, skipped: u64, consumes: bool) -> io::Result<Self> {
        let plan = directory.join(PLAN_FILE);
        let is_batch = plan.exists();
        let plan = if is_batch { Plan::load(&plan)? } else { Plan::default() };
        let position = plan.items.iter().take_while(|item| item.index != index).count();
        let mut slots = (0..plan.slots.max(1)).map(|slot| directory.join(format_name(slot)));
        let found = slots.find_map(|path| {
            let journal = Journal::open(&path).ok()?;
            // The first item belongs to the first slot, so a reader can wait there for its start.
            let start = (position == 0).then_some(FIRST_FRAME);
            Some((start.or_else(|| journal.find_start(position as u32))?, journal, path))
        });
        let (offset, journal, path) = found.ok_or(io::ErrorKind::NotFound)?;
        Ok(LiveItem {
            journal,
            watch: LogWatch::new(&path),
            start: offset,
            offset,
            position: 0,
            skipped,
            confirmed: (offset, 0),
            consumes: consumes && !is_batch,
            encoder: RecordEncoder::default(),
            has_ended: false,
        })
    }

    /// Sends the output so far or, when following, until the item ends or `exited` resolves.
    ///
    /// # Errors
    ///
    /// Fails if output that the client lacks has been freed.
    pub async fn send(
        mut self,
        options: &LogOptions,
        exited: impl Future<Output = ()>,
        output: &mpsc::Sender<io::Result<Bytes>>,
    ) -> io::Result<()> {
        let mut decoder = TextDecoder::new(options.to_text_options());
        let mut exited = std::pin::pin!(exited);
        let mut follows = options.follow;
        loop {
            let read = move || self.read_records().map(|records| (self, records));
            let records;
            (self, records) = disk::run_blocking(read).await??;
            let text = if records.is_empty() { decoder.flush() } else { decoder.decode(&records) };
            if (!text.is_empty() && output.send(Ok(text.into())).await.is_err())
                || decoder.is_at_limit()
            {
                return Ok(());
            }
            if !records.is_empty() {
                continue;
            }
            if self.has_ended || !follows {
                return Ok(());
            }
            sleep(LOG_FOLLOW_PERIOD).await;
            tokio::select! {
                biased;
                () = output.closed() => return Ok(()),
                result = self.watch.changed() => result?,
                () = &mut exited => follows = false,
            }
        }
    }

    /// Returns the next log records, or none if all have been sent.
    fn read_records(&mut self) -> io::Result<Vec<u8>> {
        let freed = || io::Error::other("the node no longer has this output");
        let mut records = Vec::new();
        while !self.has_ended && records.len() < LOG_READ_BYTES {
            match self.journal.read_frame(&mut self.offset) {
                Some(Frame::Start { .. }) => self.start = self.offset,
                Some(Frame::Output { time, stream, bytes }) => {
                    let new = bytes.get(self.skipped.saturating_sub(self.position) as usize..);
                    self.encoder.encode_raw(
                        to_timestamp(time),
                        stream,
                        new.unwrap_or_default(),
                        &mut records,
                    );
                    self.position = self.position.saturating_add(bytes.len() as u64);
                }
                Some(Frame::Freed { bytes }) if bytes <= self.skipped => self.position = bytes,
                Some(Frame::Freed { .. }) => return Err(freed()),
                Some(Frame::Release { .. }) => {}
                Some(Frame::Exit { .. } | Frame::End) => self.has_ended = true,
                None if self.find_freed_end() > self.offset => return Err(freed()),
                None => break,
            }
            if self.position <= self.skipped {
                self.confirmed = (self.offset, self.position);
            }
        }
        if self.consumes {
            self.journal.announce_consumer();
            if records.is_empty() && self.offset >= MIN_CONSUMED_BYTES {
                self.consume();
            }
        }
        Ok(records)
    }

    /// Returns the offset up to which the item's frames have been freed.
    fn find_freed_end(&self) -> u64 {
        let mut end = self.start;
        match self.journal.read_frame(&mut end) {
            Some(Frame::Freed { .. }) => end,
            _ => self.start,
        }
    }

    /// Frees the confirmed output if the runner waits for disk space. At the item's end, notes
    /// whether the client has confirmed everything. After an error, the runner keeps waiting.
    fn consume(&mut self) {
        let (end, bytes) = self.confirmed;
        if self.has_ended {
            let _ = self.journal.set(HeaderField::Delivered, (bytes == self.position).into());
        } else if self.journal.get(HeaderField::Waiting) == 1 {
            if self.find_freed_end() < end {
                let _ = self.journal.free(self.start..end, bytes);
            }
            self.has_ended = self.position > self.skipped;
        }
    }
}
