//! Names of the batch product that this crate or the client needs.

/// The API group of piecework's own resources.
pub const GROUP: &str = "piecework.dev";
/// The image name that makes a container a host process (ADR 0054).
pub const HOST_PROCESS_IMAGE: &str = "piecework.dev/host-process";
/// The account that owns a Namespace. Admission copies it to its Jobs, Pods and claims.
pub const ACCOUNT_ANNOTATION: &str = "piecework.dev/account";
/// The entry of a ResourceQuota's `hard` that sets a member's storage budget, in bytes.
pub const BUDGET_RESOURCE: &str = "piecework.dev/storage";
/// The reason of the Event that says why a Pod's output is not stored yet.
pub const WAITING_TO_STORE_REASON: &str = "WaitingToStore";
/// The reason of the Event that says why a Pod's files are not transferred yet.
pub const FAILED_TRANSFER_REASON: &str = "FailedTransfer";
/// On a Job: its item indexes, as an [`IndexSet`](crate::index_set::IndexSet).
pub const INDEXES_ANNOTATION: &str = "piecework.dev/indexes";
