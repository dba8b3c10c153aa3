//! The archive of Jobs, their attempts and their output (docs/spec/history.md, ADR 0044).
//!
//! An [`Archive`] is a SQLite database plus one file per large output, or a PostgreSQL database
//! plus a bucket (ADR 0070). Its methods block, read no clock and start no threads. Several threads
//! and processes can use one archive at once.
//!
//! Writes are idempotent. A write survives the death of the process as soon as it returns, and a
//! power failure after the next [`Archive::sync`].

mod archive;
mod attempts;
mod backup;
mod connection;
mod copy;
mod database;
mod directory;
mod error;
mod error_line;
mod failures;
mod fence;
mod inputs;
mod items;
mod lock;
mod login;
mod objects;
mod output_writer;
mod outputs;
mod owner;
mod postgres;
mod query;
mod records;
mod removal;
mod retention;
mod runs;
mod salvage;
mod shared;
mod sql;
mod statistics;
#[cfg(test)]
mod tests;
mod undecodable;
mod usage;

pub use archive::Archive;
pub use backup::{
    CLAIM_DIRECTORIES, RestoreOutcome, backup, backup_claims, backup_content, backup_standalone,
    has_claims, is_standalone_backup, restore, restore_claims, restore_content,
};
pub use error::{Error, Result};
pub use fence::Fence;
pub use items::Cursor;
pub use lock::try_lock_file;
pub use output_writer::OutputWriter;
pub use outputs::OutputReader;
pub use query::{
    AttemptQuery, AttemptSource, DroppedRecords, JobSnapshot, MAX_PAGE_ITEMS, Origin, PageRequest,
    RecordQuery, Scope,
};
pub use retention::{LeaseRequest, NamespaceSize, Retention, RetentionOverrides};
pub use shared::SharedStorage;
pub use usage::PodCharge;
