//! Removal of whole records, by purge or by retention.
//!
//! One transaction hides the record and leaves a tombstone. [`erase`] then deletes its rows in
//! batches, and can resume after a crash.

use std::{fs::File, time::Duration};

use futures::future::try_join_all;

use crate::{
    DroppedRecords, Error, Result, Scope, SharedStorage, connection::Connection,
    database::Database, directory::measure_free_space, objects, outputs, records,
};

/// The most rows that one transaction deletes, so that other writers do not wait long.
pub(crate) const BATCH_ROWS: i64 = 500;
/// The largest database, in bytes, that is rebuilt. That blocks writers and needs as much memory.
const MAX_REBUILD_BYTES: u64 = 128 << 20;
/// How often to try to empty the WAL. Writers proceed between the attempts.
const TRUNCATE_ATTEMPTS: usize = 200;
const TRUNCATE_RETRY_DELAY: Duration = Duration::from_millis(30);
/// The number of dropped records that are remembered by name.
const MAX_DROPPED_RECORDS: i64 = 100_000;

/// Hides the records of a Job or namespace UID.
pub(crate) fn purge(db: &Connection, uid: &str) -> Result<()> {
    if !db.exists("SELECT 1 FROM purges WHERE uid = ?", [uid])? {
        let seq = db.next_seq()?;
        db.execute("INSERT INTO purges VALUES (?, ?)", (seq, uid))?;
        let rows = db
            .execute("UPDATE jobs SET removed = 1 WHERE uid = ?1 OR namespace_uid = ?1", [uid])?
            + db.execute("DELETE FROM dropped_jobs WHERE uid = ?1 OR namespace_uid = ?1", [uid])?;
        if rows > 0 {
            db.execute("UPDATE archive SET rebuild_after = ?", [seq])?;
        }
    }
    Ok(())
}

/// Hides a record for retention. Its name is kept to tell readers what was dropped, unless the
/// record was meant to be removed with its Job.
pub(crate) fn drop_record(db: &Connection, job: i64) -> Result<()> {
    let Some(row) = records::load_by_id(db, job)? else { return Ok(()) };
    let name = if row.snapshot.ends_with_job { "" } else { &row.snapshot.record.metadata.name };
    db.execute(
        "INSERT INTO dropped_jobs
         SELECT (SELECT coalesce(max(id), 0) + 1 FROM dropped_jobs), uid, ?, namespace,
         namespace_uid FROM jobs WHERE id = ?",
        (name, job),
    )?;
    db.execute(
        "DELETE FROM dropped_jobs WHERE id <= (SELECT max(id) FROM dropped_jobs) - ?",
        [MAX_DROPPED_RECORDS],
    )?;
    db.execute("UPDATE jobs SET removed = 1 WHERE id = ?", [job]).map(drop)
}

fn select_dropped(columns: &str) -> String {
    format!(
        "SELECT {columns} FROM dropped_jobs
         WHERE {} AND name != '' AND (?4 IS NULL OR ?4 IN (uid, name))",
        Scope::SQL
    )
}

pub(crate) fn list_dropped(
    db: &Connection,
    scope: &Scope,
    reference: Option<&str>,
) -> Result<DroppedRecords> {
    let params = (&scope.namespace, &scope.encode_uids(), scope.local, reference);
    let count: u32 = db.query_value(&select_dropped("count(*)"), params)?;
    let sql = select_dropped("name") + " ORDER BY id DESC LIMIT 5";
    Ok(DroppedRecords { count: count.into(), names: db.query_all(&sql, params, |row| row.get(0))? })
}

pub(crate) fn list_dropped_uids(
    db: &Connection,
    scope: &Scope,
    reference: Option<&str>,
) -> Result<Vec<String>> {
    let params = (&scope.namespace, scope.encode_uids(), scope.local, reference);
    db.query_all(&select_dropped("uid"), params, |row| row.get(0))
}

/// Deletes hidden records, shrinks the database, and empties the WAL, which holds old pages.
pub(crate) fn erase(database: &Database) -> Result<()> {
    while database.with_writer(find_hidden)?.is_some() {
        database.write(delete_batch)?;
    }
    if let Some(storage) = &database.shared {
        // PostgreSQL vacuums by itself.
        return remove_released_objects(database, storage);
    }
    if let Some(directory) = database.with_writer(|db| Ok(db.output_directory()))? {
        File::open(directory)?.sync_all()?;
    }
    let vacuum = format!("PRAGMA incremental_vacuum({BATCH_ROWS})");
    // The pragma returns one row for each page that it frees.
    while !database.with_writer(|db| db.query_all(&vacuum, [], |_| Ok(())))?.is_empty() {}
    database.with_writer(rebuild_after_purge)?;
    for _ in 0..TRUNCATE_ATTEMPTS {
        if database.with_writer(Connection::truncate_wal)? {
            return Ok(());
        }
        #[allow(clippy::disallowed_methods, reason = "SQLite cannot wait for another checkpoint")]
        std::thread::sleep(TRUNCATE_RETRY_DELAY);
    }
    Err(Error::Unavailable("other activity delays the erasure of removed records".to_owned()))
}

/// Deletes the objects of removed outputs and abandoned uploads.
fn remove_released_objects(database: &Database, storage: &SharedStorage) -> Result<()> {
    let sql = "UPDATE loose_files SET expires = '-infinity' WHERE expires <= now() RETURNING name";
    let names: Vec<String> = database.write(|db| db.query_all(sql, [], |row| row.get(0)))?;
    let bucket = storage.outputs();
    for names in names.chunks(objects::CONCURRENT_REQUESTS) {
        storage.wait(try_join_all(names.iter().map(|name| bucket.delete(name))))?;
        let sql = "DELETE FROM loose_files WHERE name = ?";
        database.write(|db| names.iter().try_for_each(|name| db.execute(sql, [name]).map(drop)))?;
    }
    Ok(())
}

/// Removes what `secure_delete` misses: the copies of rows that SQLite leaves in the unused part of
/// a page when it rebalances a tree. Postponed while the database is large or the disk is full.
fn rebuild_after_purge(db: &Connection) -> Result<()> {
    let purge: Option<i64> = db.query_value("SELECT rebuild_after FROM archive", [])?;
    let Some((purge, directory)) = purge.zip(db.output_directory()) else { return Ok(()) };
    let sql = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
    let bytes = db.query_value::<i64>(sql, [])?.unsigned_abs();
    let limit = MAX_REBUILD_BYTES.min(measure_free_space(&directory)? / 2);
    if bytes <= limit && find_hidden(db)?.is_none() {
        db.execute_batch("VACUUM")?;
        db.execute("UPDATE archive SET rebuild_after = NULL WHERE rebuild_after = ?", [purge])?;
    }
    Ok(())
}

fn find_hidden(db: &Connection) -> Result<Option<i64>> {
    db.query_first("SELECT id FROM jobs WHERE removed = 1 LIMIT 1", [], |row| row.get(0))
}

fn delete_batch(db: &Connection) -> Result<()> {
    let Some(job) = find_hidden(db)? else { return Ok(()) };
    let sql = "SELECT seq FROM attempts WHERE job = ? ORDER BY item, started LIMIT ?";
    let attempts: Vec<i64> = db.query_all(sql, (job, BATCH_ROWS), |row| row.get(0))?;
    for &seq in &attempts {
        outputs::delete(db, seq)?;
        db.execute("DELETE FROM attempts WHERE seq = ?", [seq])?;
    }
    if (attempts.len() as i64) < BATCH_ROWS {
        for table in ["manifests", "inputs", "dropped_attempts"] {
            db.execute(&format!("DELETE FROM {table} WHERE job = ?"), [job])?;
        }
        db.execute("DELETE FROM jobs WHERE id = ?", [job])?;
    }
    Ok(())
}
