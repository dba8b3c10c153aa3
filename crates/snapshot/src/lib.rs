//! Immutable snapshots of directories.
