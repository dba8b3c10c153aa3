//! Finds the rows that this version cannot decode.
//!
//! A newer version may have written them, so only a purge removes them.

use piecework_batch_api::history::Attempt;

use crate::{
    JobSnapshot, Result, Scope,
    connection::Connection,
    database::Database,
    sql::{Json, params},
};

/// Returns up to five names of Jobs in which reads have skipped a row.
pub(crate) fn list_skipped(
    database: &Database,
    scope: &Scope,
    reference: Option<&str>,
) -> Result<Vec<String>> {
    let jobs: Vec<i64> = database.skipped_jobs.lock().iter().copied().collect();
    if jobs.is_empty() {
        return Ok(Vec::new());
    }
    let sql = format!(
        "SELECT DISTINCT name FROM jobs WHERE {} AND (?4 IS NULL OR ?4 IN (uid, name))
         AND jobs.id IN (SELECT CAST(value AS BIGINT) FROM json_each(?5)) AND removed = 0 LIMIT 5",
        Scope::SQL
    );
    let uids = scope.encode_uids();
    let jobs = Json(jobs);
    let params = params![scope.namespace, uids, scope.local, reference, jobs];
    database.read(|db| db.query_all(&sql, params, |row| row.get(0)))
}

/// Returns the UIDs of the undecodable records in `scope`.
pub(crate) fn list_records(db: &Connection, scope: &Scope) -> Result<Vec<String>> {
    let sql = format!("SELECT uid, snapshot FROM jobs WHERE {} AND removed = 0", Scope::SQL);
    let uids = db.query_all(&sql, (&scope.namespace, scope.encode_uids(), scope.local), |row| {
        row.get::<Json<JobSnapshot>>(1).is_err().then(|| row.get::<String>(0)).transpose()
    })?;
    Ok(uids.into_iter().flatten().collect())
}

/// Returns whether a record has undecodable attempts.
pub(crate) fn has_attempts(db: &Connection, job: i64) -> Result<bool> {
    let sql = "SELECT attempt FROM attempts WHERE job = ?";
    Ok(db.find_map(sql, [job], |row| Ok(row.get::<Json<Attempt>>(0).err()))?.is_some())
}
