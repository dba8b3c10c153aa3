//! Copies of the ConfigMaps that hold a Job's input lines.

use crate::{Result, connection::Connection, records};

pub(crate) fn insert(db: &Connection, job_uid: &str, chunk: u32, compressed: &[u8]) -> Result<()> {
    let job = records::load(db, job_uid)?.id;
    if !db.exists("SELECT 1 FROM inputs WHERE job = ? AND chunk = ?", (job, chunk))? {
        let row = (db.next_seq()?, job, chunk, compressed);
        db.execute("INSERT INTO inputs VALUES (?, ?, ?, ?)", row)?;
    }
    Ok(())
}

pub(crate) fn list(db: &Connection, job_uid: &str) -> Result<Vec<u32>> {
    let job = records::load(db, job_uid)?.id;
    db.query_all("SELECT chunk FROM inputs WHERE job = ? ORDER BY chunk", [job], |row| row.get(0))
}

pub(crate) fn read(db: &Connection, job_uid: &str, chunk: u32) -> Result<Option<Vec<u8>>> {
    let job = records::load(db, job_uid)?.id;
    let sql = "SELECT data FROM inputs WHERE job = ? AND chunk = ?";
    let data: Option<Vec<u8>> = db.query_first(sql, (job, chunk), |row| row.get(0))?;
    Ok(data.map(|data| zstd::decode_all(data.as_slice())).transpose()?)
}
