//! A DNS server for Pods on the bridge address (Kubernetes DNS specification 1.1, IPv4 only).
//!
//! Names in the cluster zone are resolved from the current Services without caching. Other queries
//! are forwarded to the host's resolvers.

mod aliases;
mod message;
mod server;
mod upstream;
pub mod zone;

pub use server::{Server, bind};
