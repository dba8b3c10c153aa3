//! A blocking connection to PostgreSQL that runs the queries of SQLite (ADR 0070).

use std::{cell::Cell, sync::Arc};

use rusqlite::TransactionBehavior;
use tokio::task::AbortHandle;
use tokio_postgres::{
    Client,
    types::{self, Type},
};

use crate::{
    Error, Result, SharedStorage,
    sql::{CRON_JOB, Param, PostgresValue, Row},
};

/// What SQLite writes differently, or needs as a hint for its planner.
const DIALECT: [(&str, &str); 10] = [
    (" INTEGER", " BIGINT"),
    (" TEXT", r#" TEXT COLLATE "C""#),
    (" BLOB", " BYTEA"),
    (" AUTOINCREMENT", ""),
    (" WITHOUT ROWID", ""),
    (" WHERE rowid = 1", ""),
    ("INDEXED BY attempts_in_order", ""),
    ("INDEXED BY failed_attempts", ""),
    ("NOT INDEXED", ""),
    (CRON_JOB, "read_cron_job(snapshot)"),
];
/// The lock admits one writer, so positions are committed in order. The timeouts free it if its
/// holder is lost. A commit is synced even if the database's default is not to.
const BEGIN_WRITE: &str = "BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL idle_in_transaction_session_timeout = '10s'; SET LOCAL lock_timeout = '20s';
    SELECT set_config('synchronous_commit', 'on', true)
        WHERE current_setting('synchronous_commit') = 'off';
    LOCK TABLE archive IN EXCLUSIVE MODE";
const BEGIN_READ: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;
    SET LOCAL idle_in_transaction_session_timeout = '10min'";
const ROWS_PER_FETCH: usize = 256;

pub(crate) struct Session {
    pub(crate) storage: Arc<SharedStorage>,
    client: Client,
    task: AbortHandle,
    /// The storage's number of timeouts when this session logged in. After any further timeout the
    /// session is not reused. Otherwise each idle connection to a frozen host would hold up one
    /// more request.
    earlier_timeouts: u64,
    /// Set by any failure, because PostgreSQL would turn a later commit into a rollback.
    has_failed: Cell<bool>,
    is_in_transaction: Cell<bool>,
    cursors: Cell<u64>,
}

impl Session {
    pub(crate) fn connect(storage: &Arc<SharedStorage>) -> Result<Self> {
        let (client, task) = storage.runtime.block_on(storage.login.connect())?;
        Ok(Session {
            storage: storage.clone(),
            client,
            task,
            earlier_timeouts: storage.count_timeouts(),
            has_failed: Cell::new(false),
            is_in_transaction: Cell::new(false),
            cursors: Cell::new(0),
        })
    }

    pub(crate) fn is_ready(&self) -> bool {
        !self.has_failed.get()
            && !self.is_in_transaction.get()
            && !self.client.is_closed()
            && self.earlier_timeouts == self.storage.count_timeouts()
    }

    pub(crate) fn transact<T>(
        &self,
        behavior: TransactionBehavior,
        operation: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let writes = matches!(behavior, TransactionBehavior::Immediate);
        self.is_in_transaction.set(true);
        self.execute_batch(if writes { BEGIN_WRITE } else { BEGIN_READ })?;
        let result = operation();
        let ended = self.execute_batch(if result.is_ok() { "COMMIT" } else { "ROLLBACK" });
        self.is_in_transaction.set(false);
        result.and_then(|value| ended.map(|()| value))
    }

    pub(crate) fn execute_batch(&self, sql: &str) -> Result<()> {
        self.send(self.client.batch_execute(&translate(sql)))
    }

    pub(crate) fn execute(&self, sql: &str, values: &[&dyn Param]) -> Result<usize> {
        let (sql, parameters) = bind(sql, values)?;
        Ok(self.send(self.client.execute_typed(&sql, &borrow(&parameters)))? as usize)
    }

    pub(crate) fn query(
        &self,
        sql: &str,
        values: &[&dyn Param],
    ) -> Result<Vec<tokio_postgres::Row>> {
        let (sql, parameters) = bind(sql, values)?;
        self.send(self.client.query_typed(&sql, &borrow(&parameters)))
    }

    pub(crate) fn find_map<T>(
        &self,
        sql: &str,
        values: &[&dyn Param],
        mut visit: impl FnMut(&Row) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let cursor = self.cursors.replace(self.cursors.get() + 1);
        self.execute(&format!("DECLARE rows_{cursor} NO SCROLL CURSOR FOR {sql}"), values)?;
        loop {
            let rows = self.query(&format!("FETCH {ROWS_PER_FETCH} FROM rows_{cursor}"), &[])?;
            let found = rows.iter().find_map(|row| visit(&Row::Postgres(row)).transpose());
            if found.is_some() || rows.len() < ROWS_PER_FETCH {
                let closed = self.execute_batch(&format!("CLOSE rows_{cursor}"));
                return found.transpose().and_then(|found| closed.map(|()| found));
            }
        }
    }

    fn send<T>(
        &self,
        request: impl Future<Output = std::result::Result<T, tokio_postgres::Error>>,
    ) -> Result<T> {
        if self.has_failed.get() {
            return Err(Error::Unavailable("an earlier statement has failed".to_owned()));
        }
        self.storage.wait(request).inspect_err(|_| {
            self.has_failed.set(true);
            // Closes the socket, which ends the transaction even while a response is due.
            self.task.abort();
        })
    }
}

fn translate(sql: &str) -> String {
    DIALECT.iter().fold(sql.to_owned(), |sql, (sqlite, postgres)| sql.replace(sqlite, postgres))
}

/// Numbers the placeholders of a query. A null is written into it, because its type is unknown.
fn bind(sql: &str, values: &[&dyn Param]) -> Result<(String, Vec<PostgresValue>)> {
    let parameters: Vec<_> =
        values.iter().map(|value| value.to_postgres()).collect::<rusqlite::Result<_>>()?;
    let sql = translate(sql);
    let mut pieces = sql.split('?');
    let mut bound = pieces.next().unwrap_or_default().to_owned();
    for (count, piece) in (1..).zip(pieces) {
        let rest = piece.trim_start_matches(|character: char| character.is_ascii_digit());
        let number: usize = piece[..piece.len() - rest.len()].parse().unwrap_or(count);
        match parameters.get(number - 1) {
            Some(None) => bound += &format!("NULL{rest}"),
            _ => bound += &format!("${number}{rest}"),
        }
    }
    let unused = || -> PostgresValue { (Box::new(0_i64), Type::INT8) };
    Ok((bound, parameters.into_iter().map(|value| value.unwrap_or_else(unused)).collect()))
}

fn borrow(parameters: &[PostgresValue]) -> Vec<(&(dyn types::ToSql + Sync), Type)> {
    parameters.iter().map(|(value, type_)| (&**value, type_.clone())).collect()
}
