//! Controllers for credentials and permissions.

pub(crate) mod bootstrap_tokens;
pub mod certificates;
pub(crate) mod role_aggregation;
