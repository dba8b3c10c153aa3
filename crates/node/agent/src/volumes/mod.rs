//! Creates and removes Pod volumes on the host.
//!
//! `resolve::volumes` decides what a volume contains; these modules perform the file operations.

pub mod atomic_writer;
pub mod confinement;
pub mod env_files;
pub mod host_directory;
pub mod host_paths;
pub mod hugetlbfs;
pub mod mount_points;
pub mod nfs;
mod ownership;
pub mod setup;
pub mod tmpfs;
