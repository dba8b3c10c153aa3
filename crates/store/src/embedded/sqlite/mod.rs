//! The SQLite database and its write-ahead log (WAL).

pub(super) mod checkpoint;
pub(super) mod database;
pub(super) mod history_reader;
mod replay;
mod vfs;
pub(super) mod wal_reservation;
