//! [`Archive`], the entry point for recording and reading history.

use std::{
    cell::RefCell,
    path::{Path, PathBuf},
    sync::Arc,
};

use jiff::Timestamp;
use piecework_batch_api::{
    history::{Attempt, AttemptEntry, FailureGroup, JobRecord, Page, RecordMetadata},
    statistics::JobStatistics,
};

use crate::{
    AttemptQuery, AttemptSource, Cursor, DroppedRecords, Fence, JobSnapshot, Origin, OutputReader,
    OutputWriter, PageRequest, RecordQuery, Result, Retention, RetentionOverrides, Scope,
    SharedStorage, attempts, connection::Connection, database::Database, directory, failures,
    inputs, output_writer, records, removal, retention, runs::RunLocks, sql::Json,
    statistics::StatisticsCache, undecodable,
};

/// A handle to an archive. Clones are cheap and share their connections.
///
/// # Errors
///
/// Every fallible method can return [`Unavailable`](crate::Error::Unavailable),
/// [`InvalidRow`](crate::Error::InvalidRow) or [`Damaged`](crate::Error::Damaged).
/// Those that take a `job_uid` return
/// [`NotFound`](crate::Error::NotFound) if the Job was never recorded, and
/// [`Gone`](crate::Error::Gone) if its record was removed. They do not check visibility, so resolve
/// a reader's reference with [`Archive::find_record`] first.
#[derive(Clone)]
pub struct Archive {
    pub(crate) database: Arc<Database>,
    retention: Retention,
    /// Set if this is the handle of a `piecework run`.
    run_limits: Option<RetentionOverrides>,
    runs: Arc<RunLocks>,
    statistics: Arc<StatisticsCache>,
}

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl Archive {
    /// Uses the archive in `directory`. The first operation creates it if necessary.
    pub fn open(directory: impl Into<PathBuf>, retention: Retention) -> Self {
        Archive::new(Database::new(Some(directory.into())), retention)
    }

    /// Creates a deterministic archive that does no I/O.
    pub fn in_memory() -> Self {
        Archive::new(Database::new(None), Retention::default())
    }

    /// Connects to the archive in `storage`, creating it if the database is empty. It has its
    /// stored limits. Returns [`Invalid`](crate::Error::Invalid) if the bucket is not its own.
    pub fn connect(storage: SharedStorage) -> Result<Self> {
        let archive = Archive::new(Database::from_shared(storage), Retention::default());
        Ok(Archive { retention: archive.load_limits()?, ..archive })
    }

    fn new(database: Database, retention: Retention) -> Self {
        Archive {
            database: Arc::new(database),
            retention,
            run_limits: None,
            runs: Arc::default(),
            statistics: Arc::default(),
        }
    }

    /// Replaces the limits, and stores them for all users of the archive.
    pub fn with_limits(self, retention: Retention) -> Result<Self> {
        self.save_limits(retention)?;
        Ok(Archive { retention, ..self })
    }

    pub(crate) fn save_limits(&self, limits: Retention) -> Result<()> {
        if self.is_shared() {
            let json = limits.encode()?;
            self.database.write(|db| db.execute("UPDATE settings SET limits = ?", [&json]))?;
        }
        Ok(self.database.directory.as_deref().map_or(Ok(()), |directory| limits.save(directory))?)
    }

    /// Like [`Archive::retention`], with any change by another server.
    pub(crate) fn load_limits(&self) -> Result<Retention> {
        if !self.is_shared() {
            return Ok(self.retention());
        }
        let Json::<RetentionOverrides>(stored) =
            self.database.read(|db| db.query_value("SELECT limits FROM settings", []))?;
        Ok(stored.apply(self.retention))
    }

    /// Like [`Archive::open`], with the archive's stored limits. `limits` are saved in the local
    /// records that this handle writes, and govern only those.
    pub fn open_for_run(directory: &Path, limits: RetentionOverrides) -> Self {
        // Falling back to the defaults is safe: `maintain` reads the limits again, and fails
        // without removing anything if they are unreadable.
        let stored = Retention::load(directory).unwrap_or_default();
        Archive { run_limits: Some(limits), ..Archive::open(directory, stored) }
    }

    /// Returns the limits of the records that this handle writes.
    pub fn retention(&self) -> Retention {
        self.run_limits.unwrap_or_default().apply(self.retention)
    }

    /// Returns whether calls never wait for a disk, and so need no blocking thread.
    pub fn is_in_memory(&self) -> bool {
        self.database.is_in_memory()
    }

    /// Returns whether other servers may use the archive, which is then in PostgreSQL.
    pub fn is_shared(&self) -> bool {
        self.database.shared.is_some()
    }

    /// Returns the archive's ID and last position, which is 0 if nothing was ever recorded.
    pub fn read_end(&self) -> Result<Cursor> {
        self.database.read(Cursor::read_end)
    }

    /// Creates or updates a record, unless it already has a later outcome or revision. Returns
    /// [`Gone`](crate::Error::Gone) if the record or its namespace was removed.
    pub fn record_job(&self, snapshot: &JobSnapshot, now: Timestamp) -> Result<()> {
        self.record_job_with_inputs(snapshot, [], now)
    }

    /// Like [`Archive::record_job`] and [`Archive::record_input`] in one transaction.
    pub fn record_job_with_inputs(
        &self,
        snapshot: &JobSnapshot,
        chunks: impl IntoIterator<Item = (u32, String)>,
        now: Timestamp,
    ) -> Result<()> {
        let mut compressed = Vec::new();
        for (chunk, json) in chunks {
            compressed.push((chunk, crate::connection::compress(json.as_bytes())?));
        }
        if let Origin::Local(run) = &snapshot.origin {
            self.runs.hold(&self.database, run)?;
        }
        let limits = self.run_limits.filter(|limits| *limits != RetentionOverrides::default());
        self.database.write(|db| {
            records::upsert(db, snapshot, now)?;
            let uid = &snapshot.record.metadata.uid;
            compressed
                .iter()
                .try_for_each(|(chunk, data)| inputs::insert(db, uid, *chunk, data))?;
            limits.map_or(Ok(()), |limits| records::set_limits(db, uid, limits))
        })
    }

    /// Returns the record with the UID `reference`, or else the newest with that name.
    pub fn find_record(&self, scope: &Scope, reference: &str) -> Result<Option<JobRecord>> {
        self.database.read(|db| records::find(db, scope, reference))
    }

    /// Returns a record without its manifest, which is cheaper than [`Archive::find_record`].
    pub fn get_summary(&self, job_uid: &str) -> Result<JobSnapshot> {
        self.database.read(|db| Ok(records::load(db, job_uid)?.snapshot))
    }

    /// Lists the records that match `query` and `filter`, newest first and without manifests.
    pub fn list_records(
        &self,
        scope: &Scope,
        query: &RecordQuery,
        filter: impl Fn(&JobRecord) -> bool,
    ) -> Result<Page<JobRecord>> {
        self.database.read(|db| records::list(db, scope, query, &filter))
    }

    /// Returns the records that retention removed, optionally only those with a name or UID.
    pub fn list_dropped(&self, scope: &Scope, reference: Option<&str>) -> Result<DroppedRecords> {
        self.database.read(|db| removal::list_dropped(db, scope, reference))
    }

    /// Returns a warning for readers if this archive replaced a damaged one.
    pub fn damage_notice(&self) -> Option<String> {
        let time = self.database.read(|db| Ok(db.replaced_at())).ok()??;
        Some(format!(
            "the history archive was damaged and was rebuilt from its readable rows at \
             {time:.0}; earlier records may be missing or incomplete"
        ))
    }

    /// Returns a warning if earlier reads have skipped undecodable rows of the Jobs in `scope`,
    /// optionally only of those with a name or UID.
    pub fn skip_notice(&self, scope: &Scope, reference: Option<&str>) -> Option<String> {
        let names = undecodable::list_skipped(&self.database, scope, reference).ok()?;
        (!names.is_empty()).then(|| {
            format!(
                "skipped history of job/{} that this version cannot decode; it is kept, and a \
                 newer piecework may read it",
                names.join(", job/")
            )
        })
    }

    /// Durably notes that something could not be recorded.
    pub fn record_loss(&self) -> Result<()> {
        if self.is_shared() {
            return self.database.write(Connection::record_loss);
        }
        // This needs no transaction, which could fail like the write that was lost.
        self.database.read(Connection::record_loss)
    }

    /// Returns a warning for readers if a loss was noted at or after `since`.
    pub fn loss_notice(&self, since: Timestamp) -> Option<String> {
        let time = self.database.read(Connection::find_last_loss).ok()?;
        let time = time.filter(|time| *time >= since)?;
        Some(format!(
            "some history from before {time:.0} was lost to a failing or damaged archive, or was \
             not in a restored backup"
        ))
    }

    /// Adds attempts atomically. One that exists is replaced only by a more complete report.
    pub fn record_attempts(
        &self,
        job_uid: &str,
        entries: &[AttemptEntry],
        source: AttemptSource,
    ) -> Result<()> {
        self.record_fenced_attempts(job_uid, entries, source, Fence::default())
    }

    /// Like [`Archive::record_attempts`], but fails if `fence` is outdated.
    pub fn record_fenced_attempts(
        &self,
        job_uid: &str,
        entries: &[AttemptEntry],
        source: AttemptSource,
        fence: Fence,
    ) -> Result<()> {
        self.database.write(|db| {
            let mut job = records::load(db, job_uid)?;
            fence.check(db, job.id)?;
            if let Some(directory) = db.output_directory().filter(|_| !self.is_shared()) {
                let bytes = entries.iter().flat_map(|entry| &entry.inline_output).map(String::len);
                output_writer::check_room(&directory, bytes.sum::<usize>() as u64)?;
            }
            for entry in entries {
                attempts::upsert_entry(db, &mut job, entry, source)?;
            }
            job.save(db)
        })
    }

    /// Lists attempts by index, then by the time they started, or else newest first.
    pub fn list_attempts(&self, job_uid: &str, query: &AttemptQuery) -> Result<Page<AttemptEntry>> {
        let list = if query.newest_first { attempts::list_newest } else { attempts::list };
        self.database.read_durable(|db| list(db, records::load(db, job_uid)?.id, query))
    }

    /// Summarizes the attempts that agents have reported. Repeated calls read only new attempts.
    pub fn get_statistics(&self, job_uid: &str) -> Result<JobStatistics> {
        self.statistics.get(&self.database, job_uid)
    }

    /// Returns the attempt with the given [`Attempt::id`].
    pub fn find_attempt(&self, job_uid: &str, attempt_id: &str) -> Result<Option<Attempt>> {
        self.database.read(|db| {
            let row = attempts::find(db, records::load(db, job_uid)?.id, attempt_id)?;
            Ok(row.map(|row| row.attempt))
        })
    }

    /// Returns the attempts of one Pod, without scanning those of the others.
    pub fn list_pod_attempts(&self, job_uid: &str, pod_uid: &str) -> Result<Vec<Attempt>> {
        self.database.read(|db| attempts::list_by_pod(db, records::load(db, job_uid)?.id, pod_uid))
    }

    /// Returns the node that a Pod's attempts name, or `None` if it has no attempts.
    pub fn find_pod_node(&self, job_uid: &str, pod_uid: &str) -> Result<Option<String>> {
        self.database.read(|db| attempts::find_node(db, records::load(db, job_uid)?.id, pod_uid))
    }

    /// Lists the attempts of the Pods with this name in local runs, newest first, with their Jobs.
    pub fn list_local_attempts(&self, pod: &str) -> Result<Vec<(RecordMetadata, Attempt)>> {
        self.database.read(|db| attempts::list_local(db, pod))
    }

    /// Groups failed attempts, largest group first, omitting indexes that later succeeded.
    pub fn list_failures(&self, job_uid: &str, page: &PageRequest) -> Result<Page<FailureGroup>> {
        failures::list(self, job_uid, page)
    }

    /// Starts to store an attempt with a large output. Write zstd frames to the result with
    /// [`std::io::Write`], then call [`OutputWriter::commit`]. Dropping it stores nothing.
    pub fn create_output(&self, job_uid: &str) -> Result<OutputWriter> {
        OutputWriter::create(self, job_uid)
    }

    /// Returns an attempt and a reader of its zstd frames. If the archive has no output, the reader
    /// is empty and [`Attempt::output`] says why.
    pub fn open_output(&self, job_uid: &str, attempt_id: &str) -> Result<(Attempt, OutputReader)> {
        self.open_output_from(job_uid, attempt_id, 0)
    }

    /// Like [`Self::open_output`], without the first `offset` bytes. If the output has no more than
    /// those, the reader is empty.
    pub fn open_output_from(
        &self,
        job_uid: &str,
        attempt_id: &str,
        offset: u64,
    ) -> Result<(Attempt, OutputReader)> {
        self.database.read(|db| attempts::open_output(db, job_uid, attempt_id, offset))
    }

    /// Stores the JSON of an input ConfigMap, unless the record already has that chunk.
    pub fn record_input(&self, job_uid: &str, chunk: u32, json: &[u8]) -> Result<()> {
        let compressed = crate::connection::compress(json)?;
        self.database.write(|db| inputs::insert(db, job_uid, chunk, &compressed))
    }

    /// Returns the numbers of the stored input chunks in ascending order.
    pub fn list_input_chunks(&self, job_uid: &str) -> Result<Vec<u32>> {
        self.database.read(|db| inputs::list(db, job_uid))
    }

    /// Returns the JSON of an input ConfigMap.
    pub fn read_input(&self, job_uid: &str, chunk: u32) -> Result<Option<Vec<u8>>> {
        self.database.read(|db| inputs::read(db, job_uid, chunk))
    }

    /// Passes the JSON of every manifest and attempt to `visit` with its Job's UID, even if this
    /// version cannot decode it. A missing manifest is passed as an empty one.
    ///
    /// `namespace` is a name and a UID, or no UID for the records of `piecework run`. The call
    /// fails while a damaged copy of the archive exists, because that may hold further documents.
    pub fn visit_documents(
        &self,
        namespace: Option<(&str, Option<&str>)>,
        visit: impl FnMut(&str, &[u8]),
    ) -> Result<()> {
        let visit = RefCell::new(visit);
        self.database
            .read(|db| records::visit_documents(db, namespace, &mut *visit.borrow_mut()))?;
        if self.has_damaged_copy() {
            let message = "history/damaged in the data directory may hold more records";
            return Err(crate::Error::Invalid(message.to_owned()));
        }
        Ok(())
    }

    /// Durably erases records, whatever their outcome, and refuses to record these Jobs again.
    pub fn purge(&self, job_uids: &[String]) -> Result<()> {
        self.database.write(|db| job_uids.iter().try_for_each(|uid| removal::purge(db, uid)))?;
        removal::erase(&self.database)
    }

    /// Like [`Archive::purge`], for all present and future records of a namespace.
    pub fn purge_namespace(&self, namespace_uid: &str) -> Result<()> {
        self.purge(&[namespace_uid.to_owned()])
    }

    /// Erases the names that [`Archive::list_dropped`] returns for the same arguments.
    pub fn purge_dropped(&self, scope: &Scope, reference: Option<&str>) -> Result<()> {
        self.purge(&self.database.read(|db| removal::list_dropped_uids(db, scope, reference))?)
    }

    /// Erases the records in `scope` that lists omit because they cannot be decoded.
    pub fn purge_undecodable(&self, scope: &Scope) -> Result<()> {
        self.purge(&self.database.read(|db| undecodable::list_records(db, scope))?)
    }

    /// Returns whether the damaged archive that this one replaced is still on disk.
    pub fn has_damaged_copy(&self) -> bool {
        self.database.directory.as_deref().is_some_and(directory::has_damaged)
    }

    /// Erases the damaged archive that this one replaced. [`Archive::damage_notice`] still warns.
    pub fn purge_damaged_copy(&self) -> Result<()> {
        Ok(self.database.directory.as_deref().map_or(Ok(()), directory::remove_damaged)?)
    }

    /// Marks the active records of a `piecework run` as interrupted.
    pub fn interrupt_run(&self, run_id: &str, now: Timestamp) -> Result<()> {
        self.database.write(|db| records::interrupt(db, run_id, now))
    }

    /// Calls [`Archive::interrupt_run`] for each run that is no longer alive. This is cheap.
    pub fn interrupt_abandoned_runs(&self, now: Timestamp) -> Result<()> {
        let runs = RunLocks::list_abandoned(&self.database)?;
        runs.iter().try_for_each(|run| self.interrupt_run(run, now))
    }

    /// Applies retention and cleans up after crashed processes, including abandoned runs. Call it
    /// at startup and periodically. Other calls proceed meanwhile.
    pub fn maintain(&self, now: Timestamp) -> Result<()> {
        output_writer::remove_orphans(&self.database)?;
        let limits = match (&self.database.directory, self.run_limits) {
            // A server may have raised them since the run began.
            (Some(directory), Some(_)) => Retention::load(directory)?,
            _ => self.load_limits()?,
        };
        retention::apply(&self.database, &limits, now)?;
        self.interrupt_abandoned_runs(now)
    }

    /// Makes this handle's earlier writes durable. Does nothing if there are none.
    pub fn sync(&self) -> Result<()> {
        self.database.sync()
    }
}
