//! Computes the statistics of a Job incrementally, so that polling reads each attempt only once.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;
use piecework_batch_api::{
    history::Attempt,
    statistics::{JobStatistics, StatisticsBuilder},
};

use crate::{
    Result,
    connection::Connection,
    database::Database,
    records,
    sql::{Json, hash_id},
};

const MAX_CACHED_JOBS: usize = 16;

/// The progress for each Job UID, most recently used first.
#[derive(Default)]
pub(crate) struct StatisticsCache(Mutex<VecDeque<(String, Arc<Mutex<Progress>>)>>);

#[derive(Default)]
struct Progress {
    /// The archive's ID, the Job's row and its dropped attempts. Any change restarts the count.
    source: (String, i64, u64),
    /// The position in the change sequence up to which attempts are counted.
    seq: i64,
    /// Hashes of attempt IDs, because an attempt is written again when its output arrives.
    counted: BTreeSet<i64>,
    builder: StatisticsBuilder,
}

impl StatisticsCache {
    pub(crate) fn get(&self, database: &Database, job_uid: &str) -> Result<JobStatistics> {
        let progress = self.find_or_insert(job_uid);
        database.read(|db| progress.lock().update(db, job_uid))
    }

    fn find_or_insert(&self, job_uid: &str) -> Arc<Mutex<Progress>> {
        let mut jobs = self.0.lock();
        let position = jobs.iter().position(|(uid, _)| uid == job_uid);
        let (_, progress) = position.and_then(|position| jobs.remove(position)).unwrap_or_default();
        jobs.push_front((job_uid.to_owned(), Arc::clone(&progress)));
        jobs.truncate(MAX_CACHED_JOBS);
        progress
    }
}

impl Progress {
    fn update(&mut self, db: &Connection, job_uid: &str) -> Result<JobStatistics> {
        let job = records::load(db, job_uid)?;
        let record = &job.snapshot.record;
        let archive_id: String = db.query_value("SELECT id FROM archive", [])?;
        let source = (archive_id, job.id, record.dropped.attempts);
        if source != self.source {
            *self = Progress { source, ..Progress::default() };
        }
        let seq: i64 = db.query_value("SELECT seq FROM archive", [])?;
        // Scans the new attempts of all Jobs or all attempts of this Job, whichever are fewer.
        let index = if seq.abs_diff(self.seq) < record.totals.attempts {
            "NOT INDEXED"
        } else {
            "INDEXED BY attempts_in_order"
        };
        let sql = format!(
            "SELECT attempt FROM attempts {index} WHERE job = ? AND seq > ? AND from_agent = 1"
        );
        db.for_each(&sql, (job.id, self.seq), |row| {
            if let Some(Json::<Attempt>(attempt)) = db.skip_undecodable(job.id, row.get(0))?
                && self.counted.insert(hash_id(&attempt.id()))
            {
                self.builder.add(&attempt);
            }
            Ok(())
        })?;
        self.seq = seq;
        Ok(self.builder.build())
    }
}
