//! The registry client: endpoints and mirrors, credentials, TLS, retries and failover.

pub(crate) mod client;
pub(crate) mod config;
mod credential_helper;
pub mod credentials;
pub(crate) mod error;
pub(crate) mod failover;
pub(crate) mod hosts_file;
pub(crate) mod retry;
mod tls;
mod transport;

pub use config::{InsecureRegistry, Mirror, RegistryConfig};
pub use credentials::Keyring;
