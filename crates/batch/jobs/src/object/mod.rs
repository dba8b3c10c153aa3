//! One Job as an object of the API: its fields, its status and the requests for it.

pub mod access;
pub mod authorship;
pub mod fields;
pub mod manifest;
pub mod requests;
pub mod status;
pub mod watch;
