//! The registry client: endpoints and mirrors, credentials, TLS, retries and failover.
//!
//! `config` maps a registry name to an ordered list of endpoints. `failover` tries each request
//! against those endpoints and their credentials. `client` handles authentication and redirects for
//! one repository, and `transport` sends the individual HTTP requests.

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
