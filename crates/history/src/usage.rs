//! The usage ledger: totals by hour, namespace and user, which nothing removes (ADR 0058).
//!
//! A report adds up all series. Of two versions of one total, that with more charges wins, so
//! copying between archives never counts anything twice.

use jiff::Timestamp;
use piecework_api::{
    history::Attempt,
    usage::{HOUR_SECONDS, ReportBuilder, UsageReport, UsageRow, charge_attempt},
};
use serde::{Deserialize, Serialize};

use crate::{
    Archive, Error, JobSnapshot, Origin, Result,
    attempts::hash_id,
    connection::{Connection, Json},
};

pub(crate) const TABLES: &str = include_str!("usage.sql");
/// The series of everything that `piecework run` has requested and used. It is not copied.
const LOCAL_SERIES: &str = "local";
/// The series of what the attempts on all servers have used.
const USED_SERIES: &str = "used";
/// How many Pods are remembered, so that charging them again has no effect.
const MAX_CHARGED_PODS: i64 = 4096;
const SELECT: &str = "SELECT hour, series, charges, total FROM usage";

/// What one Pod has held.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PodCharge {
    pub uid: String,
    pub usage: UsageRow,
}

/// One row of the ledger.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HourlyTotal {
    hour: i64,
    series: String,
    charges: i64,
    total: UsageRow,
}

impl HourlyTotal {
    fn decode(row: &rusqlite::Row) -> rusqlite::Result<Self> {
        let Json(total) = row.get(3)?;
        Ok(Self { hour: row.get(0)?, series: row.get(1)?, charges: row.get(2)?, total })
    }

    fn find_stored(&self, db: &Connection, copied: bool) -> Result<Option<Self>> {
        let sql = format!(
            "{SELECT} WHERE hour = ? AND series = ? AND namespace = ? AND user = ? AND copied = ?"
        );
        let key = (self.hour, &self.series, &self.total.namespace, &self.total.user, copied);
        skip_invalid(db.query_first(&sql, key, Self::decode))
    }

    fn save(&self, db: &Connection, copied: bool) -> Result<()> {
        let Self { hour, series, charges, total } = self;
        let (seq, UsageRow { namespace, user, .. }) = (db.next_seq()?, total);
        let row = (seq, hour, series, namespace, user, copied, charges, Json(total));
        db.execute("REPLACE INTO usage VALUES (?, ?, ?, ?, ?, ?, ?, ?)", row).map(drop)
    }
}

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl Archive {
    /// Adds what Pods have held, skipping any that are among the last few thousand. `server` is the
    /// ID of the only server that charges these Pods, or `None` for a `piecework run`.
    pub fn charge_pods(&self, server: Option<&str>, charges: &[PodCharge]) -> Result<()> {
        let series = server.map_or(LOCAL_SERIES.to_owned(), |id| format!("requested/{id}"));
        self.database.write(|db| {
            ensure_tables(db)?;
            for charge in charges {
                let sql = "INSERT OR IGNORE INTO charged_pods VALUES (?, ?)";
                if db.execute(sql, (db.next_seq()?, hash_id(&charge.uid)))? == 1 {
                    add(db, &series, &charge.usage)?;
                }
            }
            let sql = "DELETE FROM charged_pods
                WHERE seq <= (SELECT seq FROM charged_pods ORDER BY seq DESC LIMIT 1 OFFSET ?)";
            db.execute(sql, [MAX_CHARGED_PODS]).map(drop)
        })
    }

    /// Returns the usage from `since` to `until`, including that of the `running` Pods that have
    /// not been charged meanwhile. `with_local` includes `piecework run`.
    pub fn report_usage(
        &self,
        since: Timestamp,
        until: Timestamp,
        running: &[PodCharge],
        with_local: bool,
    ) -> Result<UsageReport> {
        self.database.read(|db| {
            let mut report = ReportBuilder::new(since, until);
            for charge in running {
                if !db
                    .exists("SELECT 1 FROM charged_pods WHERE hash = ?", [hash_id(&charge.uid)])?
                {
                    report.add(&charge.usage);
                }
            }
            // SQLite takes the other columns from the row that has the maximum.
            let mut statement = db.sqlite.prepare_cached(
                "SELECT hour, series, max(charges), total FROM usage
                 WHERE hour > ? AND (? OR series != ?) GROUP BY hour, series, namespace, user",
            )?;
            let params = (since.as_second() - HOUR_SECONDS, with_local, LOCAL_SERIES);
            for row in statement.query_map(params, HourlyTotal::decode)? {
                if let Some(row) = skip_invalid(row.map(Some).map_err(Error::from))? {
                    report.add(&row.total);
                }
            }
            Ok(report.finish())
        })
    }
}

/// Adds what an attempt has used. Call it for an agent's first report only.
pub(crate) fn add_attempt(db: &Connection, job: &JobSnapshot, attempt: &Attempt) -> Result<()> {
    let Some(usage) = charge_attempt(&job.record, attempt) else { return Ok(()) };
    ensure_tables(db)?;
    add(db, if matches!(job.origin, Origin::Local(_)) { LOCAL_SERIES } else { USED_SERIES }, &usage)
}

/// Returns the total that changed at `seq`, if other servers may copy it.
pub(crate) fn find_change(db: &Connection, seq: i64) -> Result<Option<HourlyTotal>> {
    let sql = format!("{SELECT} WHERE seq = ? AND series != ?");
    skip_invalid(db.query_first(&sql, (seq, LOCAL_SERIES), HourlyTotal::decode))
}

/// Stores another archive's total, unless a later version is known.
pub(crate) fn merge(db: &Connection, row: &HourlyTotal) -> Result<()> {
    // This archive may yet receive the attempts themselves, and add them to its own total.
    let copied = row.series == USED_SERIES;
    if row.find_stored(db, copied)?.is_none_or(|stored| stored.charges < row.charges) {
        row.save(db, copied)?;
    }
    Ok(())
}

fn add(db: &Connection, series: &str, usage: &UsageRow) -> Result<()> {
    for (hour, total) in usage.split(HOUR_SECONDS) {
        let mut row = HourlyTotal { hour, series: series.to_owned(), charges: 1, total };
        if let Some(stored) = row.find_stored(db, false)? {
            row.charges += stored.charges;
            row.total.absorb(&stored.total);
        }
        row.save(db, false)?;
    }
    Ok(())
}

/// Creates the tables if the disk was full when the archive was opened.
fn ensure_tables(db: &Connection) -> Result<()> {
    if db.exists("SELECT 1 FROM charged_pods WHERE 0", []).is_err() {
        db.sqlite.execute_batch(TABLES)?;
    }
    Ok(())
}

/// Keeps one garbled total from blocking reports and the recording of attempts.
fn skip_invalid(found: Result<Option<HourlyTotal>>) -> Result<Option<HourlyTotal>> {
    if let Err(error @ Error::InvalidRow(_)) = &found {
        tracing::warn!(%error, "skipped an hour of one user's usage");
        return Ok(None);
    }
    found
}
