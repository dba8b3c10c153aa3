//! Keeps a report that one server has checked from being stored after another has settled its Job.
//!
//! A server checks a report against its Pod, and then stores it. If the Pod fails in between, the
//! controller can read the attempts elsewhere and give the item away. That read therefore moves
//! the Job's position, and a report that began earlier must be checked again.

use crate::{Archive, Error, Result, connection::Connection};

/// The position of a shared archive when a report began. The default never rejects a report.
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

    /// Makes the Job's reports with an earlier [`Fence`] fail with [`Error::Outdated`].
    pub fn settle(&self, job_uid: &str) -> Result<()> {
        let sql = "UPDATE jobs SET seq = ? WHERE uid = ?";
        self.database.write(|db| db.execute(sql, (db.next_seq()?, job_uid)).map(drop))
    }
}
