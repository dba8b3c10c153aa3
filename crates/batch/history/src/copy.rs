//! Copies an archive between SQLite and PostgreSQL.

use std::collections::BTreeSet;

use crate::{
    Archive, Cursor, Error, Result, connection::Connection, output_writer, outputs,
    salvage::TABLES, sql::Param,
};

const NOT_EMPTY: &str = "the destination already has a history; copy to an empty database";

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl Archive {
    /// Copies one state of this archive, which may be in use, to the empty `target`, with its
    /// outputs and limits. Returns the number of records. It can be repeated after a failure.
    pub fn copy_to(&self, target: &Archive) -> Result<u32> {
        if target.read_end()?.seq > 0 {
            return Err(Error::Invalid(NOT_EMPTY.to_owned()));
        }
        // Files go first, so that the rows of a source that is not in use never lack them.
        let mut copied = BTreeSet::new();
        self.copy_files(target, self.database.read(outputs::list_files)?, &mut copied)?;
        target.save_limits(self.load_limits()?)?;
        self.database.read(|from| target.database.write(|to| copy_rows(from, to)))?;
        self.copy_files(target, target.database.read(outputs::list_files)?, &mut copied)?;
        let sql = "SELECT count(*) FROM jobs WHERE removed = 0";
        target.database.read(|db| db.query_value(sql, []))
    }

    /// Returns the end of the archive that [`Archive::copy_to`] has copied to this shared one, or
    /// else the default.
    pub fn read_source(&self) -> Result<Cursor> {
        self.database.read(|db| Cursor::read(db, "SELECT source_id, source_seq FROM settings"))
    }

    fn copy_files(
        &self,
        target: &Archive,
        names: Vec<String>,
        copied: &mut BTreeSet<String>,
    ) -> Result<()> {
        for name in names.iter().filter(|name| copied.insert((*name).clone())) {
            match self.database.read(|db| outputs::open_file(db, name, 0))? {
                Some((_, reader)) => output_writer::import_file(&target.database, name, reader)?,
                // Retention or a purge may have removed it meanwhile.
                None => tracing::warn!("output {name} is missing, so the copy reports it lost"),
            }
        }
        Ok(())
    }
}

fn copy_rows(from: &Connection, to: &Connection) -> Result<()> {
    let end = Cursor::read_end(from)?;
    if to.execute("UPDATE archive SET seq = ? WHERE seq = 0", [end.seq])? == 0 {
        return Err(Error::Invalid(NOT_EMPTY.to_owned()));
    }
    for (table, _) in TABLES {
        from.for_each(&format!("SELECT * FROM {table}"), [], |row| {
            let values: Vec<_> = (0..row.count_columns())
                .map(|column| row.get_ref(column))
                .collect::<rusqlite::Result<_>>()?;
            let values: Vec<&dyn Param> = values.iter().map(|value| value as _).collect();
            let sql = format!("INSERT INTO {table} VALUES ({})", vec!["?"; values.len()].join(","));
            to.execute(&sql, &*values).map(drop)
        })?;
    }
    if to.shared_storage().is_some() {
        to.execute("UPDATE settings SET source_id = ?, source_seq = ?", (end.archive, end.seq))?;
    }
    if from.find_last_loss()?.or(from.replaced_at()).is_some() {
        to.record_loss()?;
    }
    Ok(())
}
