//! The SQLite database and its write-ahead log (WAL).
//!
//! `database` appends changes to one table, which `replay` scans at startup and `history_reader`
//! queries for old revisions. `checkpoint` copies the WAL into the database in the background.
//! `wal_reservation` preallocates WAL space in case the disk fills up, and `vfs` keeps the files
//! consistent when a sync fails.

pub(super) mod checkpoint;
pub(super) mod database;
pub(super) mod history_reader;
mod replay;
pub(super) mod vfs;
pub(super) mod wal_reservation;
