//! The usage ledger: totals by hour, namespace and user, which nothing removes (ADR 0058).

use jiff::Timestamp;
use piecework_batch_api::{
    history::Attempt,
    usage::{HOUR_SECONDS, ReportBuilder, UsageReport, UsageRow, charge_attempt},
};
use serde::{Deserialize, Serialize};

use crate::{
    Archive, Error, JobSnapshot, Origin, Result,
    connection::{Connection, USAGE_TABLES},
    sql::{Json, hash_id, params},
};

/// The series of everything that `piecework run` has requested and used.
const LOCAL_SERIES: &str = "local";
/// The series of what the Pods of servers have held.
const REQUESTED_SERIES: &str = "requested/single";
/// The series of what the attempts on all servers have used.
const USED_SERIES: &str = "used";
/// How many Pods are remembered, so that charging them again has no effect.
const MAX_CHARGED_PODS: i64 = 4096;

/// What one Pod has held.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PodCharge {
    pub uid: String,
    pub usage: UsageRow,
}

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl Archive {
    /// Adds what Pods have held, skipping any that are among the last few thousand. `is_local` says
    /// whether they belong to a `piecework run`.
    pub fn charge_pods(&self, is_local: bool, charges: &[PodCharge]) -> Result<()> {
        let series = if is_local { LOCAL_SERIES } else { REQUESTED_SERIES };
        self.database.write(|db| {
            ensure_tables(db)?;
            for charge in charges {
                let sql = "INSERT INTO charged_pods VALUES (?, ?) ON CONFLICT DO NOTHING";
                if db.execute(sql, (db.next_seq()?, hash_id(&charge.uid)))? == 1 {
                    add(db, series, &charge.usage)?;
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
            let sql = "SELECT total FROM usage
                WHERE hour > ? AND (? = 1 OR series != ?) AND copied = 0 ORDER BY hour, series";
            db.for_each(
                sql,
                (since.as_second() - HOUR_SECONDS, with_local, LOCAL_SERIES),
                |row| {
                    if let Some(Json(total)) = skip_invalid(row.get(0).map_err(Error::from))? {
                        report.add(&total);
                    }
                    Ok(())
                },
            )?;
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

fn add(db: &Connection, series: &str, usage: &UsageRow) -> Result<()> {
    let find = r#"SELECT total FROM usage
        WHERE hour = ? AND series = ? AND namespace = ? AND "user" = ? AND copied = 0"#;
    let save = r#"INSERT INTO usage VALUES (?, ?, ?, ?, ?, 0, 1, ?)
        ON CONFLICT (hour, series, namespace, "user", copied)
        DO UPDATE SET charges = usage.charges + 1, total = excluded.total"#;
    for (hour, mut total) in usage.split(HOUR_SECONDS) {
        let key = (hour, series, &total.namespace, &total.user);
        if let Some(Json(stored)) = skip_invalid(db.query_first(find, key, |row| row.get(0)))? {
            total.absorb(&stored);
        }
        let seq = db.next_seq()?;
        db.execute(save, params![seq, hour, series, total.namespace, total.user, Json(&total)])?;
    }
    Ok(())
}

/// Creates the tables if the disk was full when the archive was opened.
fn ensure_tables(db: &Connection) -> Result<()> {
    db.ensure_table("charged_pods", USAGE_TABLES)
}

/// Keeps one garbled total from blocking reports and the recording of attempts.
fn skip_invalid(found: Result<Option<Json<UsageRow>>>) -> Result<Option<Json<UsageRow>>> {
    if let Err(error @ Error::InvalidRow(_)) = &found {
        tracing::warn!(%error, "skipped an hour of one user's usage");
        return Ok(None);
    }
    found
}
