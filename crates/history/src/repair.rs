//! Removes rows that cannot be decoded, so that they do not affect the rest of the archive.

use piecework_api::history::Attempt;
use rusqlite::TransactionBehavior::Immediate;
use serde::de::DeserializeOwned;

use crate::{
    JobSnapshot, Result,
    connection::{Connection, Json},
    outputs,
};

/// Removes invalid records and attempts, and notes the loss. They get no tombstones, so they can be
/// recorded again. Must be called outside a transaction.
pub(crate) fn remove_invalid_rows(db: &Connection) -> Result<()> {
    let jobs = find_invalid::<JobSnapshot>(db, "SELECT id, snapshot FROM jobs WHERE NOT removed")?;
    let attempts = find_invalid::<Attempt>(db, "SELECT seq, attempt FROM attempts")?;
    if jobs.is_empty() && attempts.is_empty() {
        return Ok(());
    }
    db.record_loss()?;
    db.transact(Immediate, |db| {
        for &id in &jobs {
            db.execute("UPDATE jobs SET removed = 1, uid = 'invalid-' || id WHERE id = ?", [id])?;
        }
        for &seq in &attempts {
            let sql = "UPDATE jobs SET attempt_bytes = attempt_bytes - ?
                WHERE id = (SELECT job FROM attempts WHERE seq = ?)";
            db.execute(sql, [outputs::delete(db, seq)?, seq])?;
            db.execute("DELETE FROM attempts WHERE seq = ?", [seq])?;
        }
        // A later purge could not find these rows, so they are erased as thoroughly now.
        db.execute("UPDATE archive SET rebuild_after = seq", [])
    })?;
    let (records, attempts) = (jobs.len(), attempts.len());
    tracing::error!(records, attempts, "removed invalid rows from the history archive");
    Ok(())
}

/// Returns the first column of the rows whose second column is not the JSON of a `T`.
fn find_invalid<T: DeserializeOwned>(db: &Connection, sql: &str) -> Result<Vec<i64>> {
    let mut statement = db.sqlite.prepare(sql)?;
    let (mut rows, mut invalid) = (statement.query([])?, Vec::new());
    while let Some(row) = rows.next()? {
        if row.get::<_, Json<T>>(1).is_err() {
            invalid.push(row.get(0)?);
        }
    }
    Ok(invalid)
}
