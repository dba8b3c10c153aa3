//! A bounded queue of undelivered reports on disk.
//!
//! Entry `N` consists of `N.zst`, the output, and `N.json`, which is written last. Like the logs
//! that they come from, the files survive a killed process but are not synced. Methods that touch
//! them block.

use std::{
    collections::{BTreeSet, VecDeque},
    fs::{self, File},
    io::{self, BufRead, BufReader, Write},
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use piecework_batch_api::history::OutputState;
use piecework_runtime::full_disk;

use super::{Report, output::Output};
use crate::limits::{MAX_SPOOL_MEMORY_BYTES, MAX_SPOOLED_REPORTS};

/// A queued report. Its `output_bytes` is the size of its output file.
#[derive(Clone)]
pub struct SpoolEntry {
    number: u64,
    pub report: Report,
    /// Replaces the output file if the disk was full.
    unwritten: Option<Vec<u8>>,
}

/// Why a report is spooled.
#[derive(Clone, Copy)]
pub enum Cause {
    Outage,
    /// The history or a member's budget is full. A member can prolong that at will, so such reports
    /// may fill only half of the spool.
    NoRoom,
}

/// A queue with many producers and one consumer.
pub struct Spool {
    directory: PathBuf,
    entries: Mutex<VecDeque<SpoolEntry>>,
    next_number: AtomicU64,
    output_bytes: AtomicU64,
    max_output_bytes: u64,
}

impl Spool {
    /// Loads the entries in `directory`, which need not exist, and removes incomplete ones.
    pub fn open(directory: PathBuf, max_output_bytes: u64) -> Self {
        let files = fs::read_dir(&directory).into_iter().flatten().flatten();
        let numbers: BTreeSet<u64> =
            files.filter_map(|file| file.path().file_stem()?.to_str()?.parse().ok()).collect();
        let spool = Spool {
            directory,
            entries: Mutex::default(),
            next_number: numbers.last().map_or(0, |last| last + 1).into(),
            output_bytes: 0.into(),
            max_output_bytes,
        };
        for number in numbers {
            let json = fs::read(spool.report_path(number)).unwrap_or_default();
            match serde_json::from_slice::<Report>(&json) {
                Ok(report) => {
                    spool.output_bytes.fetch_add(report.attempt.output_bytes, Relaxed);
                    spool.entries.lock().push_back(SpoolEntry { number, report, unwritten: None });
                }
                Err(_) => spool.remove_files(number),
            }
        }
        spool
    }

    /// Appends a report. Output that does not fit becomes `Lost`, and a report that cannot be
    /// written is still queued in memory, as is short output.
    pub fn push(&self, mut report: Report, output: Output, cause: Cause) {
        let (max_reports, max_bytes) = match cause {
            Cause::Outage => (MAX_SPOOLED_REPORTS, self.max_output_bytes),
            Cause::NoRoom => (MAX_SPOOLED_REPORTS / 2, self.max_output_bytes / 2),
        };
        let attempt = &mut report.attempt;
        if self.count() >= max_reports {
            tracing::warn!(pod = attempt.pod, "the history spool is full; dropping an attempt");
            return;
        }
        let number = self.next_number.fetch_add(1, Relaxed);
        let inline = if let Output::Inline(bytes) = &output { Some(bytes.clone()) } else { None };
        let mut unwritten = None;
        if let Err(error) = self.write_output(number, output, max_bytes, &mut attempt.output_bytes)
        {
            tracing::warn!(pod = attempt.pod, %error, "failed to spool output for the history");
            self.remove_files(number);
            self.output_bytes.fetch_sub(std::mem::take(&mut attempt.output_bytes), Relaxed);
            let has_room = self.output_bytes.load(Relaxed) < MAX_SPOOL_MEMORY_BYTES;
            unwritten = inline.filter(|_| has_room && full_disk::is_out_of_space(&error));
            match &unwritten {
                Some(bytes) => attempt.output_bytes = bytes.len() as u64,
                None => attempt.output = OutputState::Lost,
            }
            self.output_bytes.fetch_add(attempt.output_bytes, Relaxed);
        }
        let json = serde_json::to_vec(&report).map_err(io::Error::from);
        if let Err(error) = json.and_then(|json| fs::write(self.report_path(number), json)) {
            tracing::warn!(
                pod = report.attempt.pod,
                %error,
                "failed to spool an attempt; keeping it in memory"
            );
        }
        self.entries.lock().push_back(SpoolEntry { number, report, unwritten });
    }

    /// Copies `output`, and counts in `reserved` the bytes that it adds to the spool's size.
    fn write_output(
        &self,
        number: u64,
        output: Output,
        max_bytes: u64,
        reserved: &mut u64,
    ) -> io::Result<()> {
        piecework_fs::private::make_directory(&self.directory)?;
        let mut file = File::create(self.output_path(number))?;
        let mut reader = BufReader::new(output.into_reader());
        while let chunk @ [_, ..] = reader.fill_buf()? {
            let count = chunk.len();
            let bytes = chunk.len() as u64;
            *reserved += bytes;
            if self.output_bytes.fetch_add(bytes, Relaxed) + bytes > max_bytes {
                return Err(io::Error::other("the spool is full"));
            }
            file.write_all(chunk)?;
            reader.consume(count);
        }
        Ok(())
    }

    /// Opens the oldest entry without removing it.
    pub fn open_first(&self) -> Option<(Report, Output)> {
        let SpoolEntry { number, mut report, unwritten } = self.entries.lock().front()?.clone();
        if let Some(bytes) = unwritten {
            return Some((report, Output::Inline(bytes)));
        }
        let attempt = &mut report.attempt;
        if attempt.output_bytes == 0 {
            return Some((report, Output::EMPTY));
        }
        let output = File::open(self.output_path(number)).and_then(|file| {
            match file.metadata()?.len() == attempt.output_bytes {
                true => Output::from_reader(file),
                false => Err(io::ErrorKind::UnexpectedEof.into()),
            }
        });
        let output = output.unwrap_or_else(|error| {
            tracing::warn!(pod = attempt.pod, %error, "failed to read spooled output");
            attempt.output = OutputState::Lost;
            Output::EMPTY
        });
        Some((report, output))
    }

    /// Removes the oldest entry from the queue. Pass it to [`Self::erase`] afterwards.
    pub fn pop_first(&self) -> Option<SpoolEntry> {
        self.entries.lock().pop_front()
    }

    /// Removes the files of an entry that has left the queue.
    pub fn erase(&self, entry: &SpoolEntry) {
        self.remove_files(entry.number);
        self.output_bytes.fetch_sub(entry.report.attempt.output_bytes, Relaxed);
    }

    /// Moves the oldest entry to the end, and the rest of its namespace just before it, so that
    /// they cannot block the others.
    pub fn postpone_first(&self) {
        let mut entries = self.entries.lock();
        let Some(first) = entries.pop_front() else { return };
        let namespace = &first.report.namespace;
        entries.make_contiguous().sort_by_key(|entry| entry.report.namespace == *namespace);
        entries.push_back(first);
    }

    /// Returns the number of entries.
    pub fn count(&self) -> usize {
        self.entries.lock().len()
    }

    fn remove_files(&self, number: u64) {
        // Leftovers are sent again or removed at the next start.
        let _ = fs::remove_file(self.report_path(number));
        let _ = fs::remove_file(self.output_path(number));
    }

    fn report_path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{number}.json"))
    }

    fn output_path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{number}.zst"))
    }
}
