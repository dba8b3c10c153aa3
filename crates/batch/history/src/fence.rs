//! Rejects a report that another server has made obsolete between its check and its write.
//!
//! A server checks a node's report against the Pod, and then stores it. If the Pod fails in
//! between, the Job controller can read the attempts through another server, find no result and
//! run the item again. That read therefore advances the Job's sequence number. A report that began
//! at an earlier number fails, and is checked again.

use crate::{Archive, Error, Result, connection::Connection};

/// The sequence number of a shared archive when a report began. The default rejects no report.
#[derive(Debug, Clone, Copy, Default)]
pub struct Fence(Option<i64>);

impl Fence {
    pub(crate) fn check(self, db: &Connection, job: i64) -> Result<()> {
        let Some(position) = self.0 else { return Ok(()) };
        if db.exists("SELECT 1 FROM jobs WHERE id = ? AND seq > ?", (job, position))? {
            return Err(Error::Outdated);
        }
        Ok(())
    }
}

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl Archive {
    /// Returns the fence for a report that begins now.
    pub fn read_fence(&self) -> Result<Fence> {
        Ok(Fence(self.is_shared().then(|| self.read_end()).transpose()?.map(|end| end.seq)))
    }

    /// Makes the Job's reports that began before this call fail with [`Error::Outdated`].
    pub fn advance_fence(&self, job_uid: &str) -> Result<()> {
        let sql = "UPDATE jobs SET seq = ? WHERE uid = ?";
        self.database.write(|db| db.execute(sql, (db.next_seq()?, job_uid)).map(drop))
    }
}
