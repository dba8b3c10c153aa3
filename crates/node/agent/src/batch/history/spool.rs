//! A queue of undelivered reports, which grows for as long as the disk has room.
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
use crate::limits::{MAX_SPOOL_MEMORY_BYTES, MAX_UNWRITTEN_REPORTS};

/// A queued report.
#[derive(Clone)]
pub struct SpoolEntry {
    number: u64,
    namespace: String,
    /// The size of its output file.
    output_bytes: u64,
    /// These replace the files if the disk was full.
    unwritten_report: Option<Box<Report>>,
    unwritten_output: Option<Vec<u8>>,
}

impl SpoolEntry {
    fn new(number: u64, report: &Report) -> Self {
        SpoolEntry {
            number,
            namespace: report.namespace.clone(),
            output_bytes: report.attempt.output_bytes,
            unwritten_report: None,
            unwritten_output: None,
        }
    }
}

/// Why a report is spooled.
#[derive(Clone, Copy)]
pub enum Cause {
    Outage,
    /// The history or a member's budget is full. A member can prolong that at will, so such reports
    /// may take only half of the room.
    NoRoom,
}

/// A queue with many producers and one consumer.
pub struct Spool {
    directory: PathBuf,
    entries: Mutex<VecDeque<SpoolEntry>>,
    next_number: AtomicU64,
    output_bytes: AtomicU64,
    /// Returns the free bytes of the disk.
    measure_free: Box<dyn Fn() -> u64 + Send + Sync>,
}

impl Spool {
    /// Loads the entries in `directory`, which need not exist, and removes incomplete ones.
    pub fn open(
        directory: PathBuf,
        measure_free: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Self {
        let files = fs::read_dir(&directory).into_iter().flatten().flatten();
        let numbers: BTreeSet<u64> =
            files.filter_map(|file| file.path().file_stem()?.to_str()?.parse().ok()).collect();
        let spool = Spool {
            directory,
            entries: Mutex::default(),
            next_number: numbers.last().map_or(0, |last| last + 1).into(),
            output_bytes: 0.into(),
            measure_free: Box::new(measure_free),
        };
        for number in numbers {
            match spool.read_report(number) {
                Ok(report) => {
                    spool.output_bytes.fetch_add(report.attempt.output_bytes, Relaxed);
                    spool.entries.lock().push_back(SpoolEntry::new(number, &report));
                }
                Err(error) if is_damage(&error) => spool.remove_files(number),
                Err(error) => {
                    tracing::warn!(%error, "failed to read a spooled attempt; keeping it")
                }
            }
        }
        spool
    }

    fn read_report(&self, number: u64) -> io::Result<Report> {
        Ok(serde_json::from_slice(&fs::read(self.report_path(number))?)?)
    }

    /// Returns how many more bytes of output fit.
    pub fn measure_room(&self, cause: Cause) -> u64 {
        match cause {
            Cause::Outage => (self.measure_free)(),
            Cause::NoRoom => {
                (self.measure_free)().saturating_sub(self.output_bytes.load(Relaxed)) / 2
            }
        }
    }

    /// Appends a report. Output that does not fit becomes `Lost`, and a report that cannot be
    /// written is still queued in memory, as is short output.
    pub fn push(&self, mut report: Report, output: Output, cause: Cause) {
        let max_bytes = self.measure_room(cause);
        let attempt = &mut report.attempt;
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
        let mut entry =
            SpoolEntry { unwritten_output: unwritten, ..SpoolEntry::new(number, &report) };
        let json = serde_json::to_vec(&report).map_err(io::Error::from);
        if let Err(error) = json.and_then(|json| fs::write(self.report_path(number), json)) {
            let pod = &report.attempt.pod;
            if self.count() >= MAX_UNWRITTEN_REPORTS {
                tracing::warn!(pod, %error, "failed to spool an attempt; dropping it");
                return self.erase(&entry);
            }
            tracing::warn!(pod, %error, "failed to spool an attempt; keeping it in memory");
            entry.unwritten_report = Some(Box::new(report));
        }
        self.entries.lock().push_back(entry);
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
            self.output_bytes.fetch_add(bytes, Relaxed);
            if *reserved > max_bytes {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.write_all(chunk)?;
            reader.consume(count);
        }
        Ok(())
    }

    /// Opens the oldest entry without removing it. Returns `None` if its report is damaged.
    ///
    /// # Errors
    ///
    /// Fails if its files may become readable again.
    pub fn open_first(&self) -> io::Result<Option<(Report, Output)>> {
        let Some(entry) = self.entries.lock().front().cloned() else { return Ok(None) };
        let SpoolEntry { number, unwritten_report, unwritten_output, .. } = entry;
        let read = unwritten_report.map_or_else(|| self.read_report(number), |report| Ok(*report));
        let mut report = match read {
            Err(error) if is_damage(&error) => {
                tracing::warn!(%error, "dropping a spooled attempt that is damaged");
                return Ok(None);
            }
            report => report?,
        };
        if let Some(bytes) = unwritten_output {
            return Ok(Some((report, Output::Inline(bytes))));
        }
        let attempt = &mut report.attempt;
        if attempt.output_bytes == 0 {
            return Ok(Some((report, Output::EMPTY)));
        }
        let output = File::open(self.output_path(number)).and_then(|file| {
            match file.metadata()?.len() == attempt.output_bytes {
                true => Output::from_reader(file),
                false => Err(io::ErrorKind::UnexpectedEof.into()),
            }
        });
        let output = match output {
            Err(error) if is_damage(&error) => {
                tracing::warn!(pod = attempt.pod, %error, "failed to read spooled output");
                attempt.output = OutputState::Lost;
                Output::EMPTY
            }
            output => output?,
        };
        Ok(Some((report, output)))
    }

    /// Removes the oldest entry from the queue. Pass it to [`Self::erase`] afterwards.
    pub fn pop_first(&self) -> Option<SpoolEntry> {
        self.entries.lock().pop_front()
    }

    /// Removes the files of an entry that has left the queue.
    pub fn erase(&self, entry: &SpoolEntry) {
        self.remove_files(entry.number);
        self.output_bytes.fetch_sub(entry.output_bytes, Relaxed);
    }

    /// Moves the oldest entry to the end, and the rest of its namespace just before it, so that
    /// they cannot block the others.
    pub fn postpone_first(&self) {
        let mut entries = self.entries.lock();
        let Some(first) = entries.pop_front() else { return };
        let namespace = &first.namespace;
        entries.make_contiguous().sort_by_key(|entry| entry.namespace == *namespace);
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

/// Returns whether a file is missing, short or malformed, so that reading it again cannot help.
fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};

    matches!(error.kind(), NotFound | InvalidData | UnexpectedEof)
}
