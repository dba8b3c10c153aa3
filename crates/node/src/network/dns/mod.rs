//! Names for Pods: a small DNS server on the bridge (the Kubernetes DNS specification 1.1, without IPv6).
//!
//! In: questions of Pods, Services, the host's resolvers. Out: answers for the cluster's zone; everything else is asked of the host's
//! resolvers.
//! Never: an answer to another machine; a cache (answers come from what the API said last).

mod aliases;
mod message;
mod server;
mod upstream;
pub mod zone;

pub use server::{Server, bind};
