//! Kubernetes Jobs without the cluster.
//!
//! This crate assembles the components in `crates/` into one process. It backs the `piecework` and
//! `piecework-bench` binaries and has no stable API.
//!
//! - [`cli`] defines the command line, and [`commands`] implements it.
//! - [`run`] has the options and the steps of `run`, `submit` and `rerun`.
//! - [`config`] adds flags from variables and a configuration file.
//! - [`control_plane`] starts the store, API server, controllers and an optional node agent.
//! - `node` opens the container runtime and locks the data directory for one agent.
//! - [`client`] connects to an API server in another process.
//! - [`data_dir`] creates data directories, and [`host`] finds the host's name and address.
//! - `doctor` checks whether the host can run containers.
//! - `personal` starts and stops the server of a user who has none.
//! - `transfer` moves an item's files in a Pod on Kubernetes.
//! - [`process`] sets up logging, signals, rootless mode and the async runtime.
//!
//! The `crash-points` feature adds a hook that lets crash tests kill the server between two steps
//! of a controller. It is off by default.
//!
//! # Examples
//!
//! ```
//! use clap::Parser;
//! use piecework::cli::{Arguments, Command};
//!
//! let arguments = Arguments::parse_from(["piecework", "server", "--no-agent"]);
//! assert!(matches!(arguments.command, Command::Server(server) if server.no_agent));
//! ```

pub mod cli;
pub mod client;
pub mod commands;
pub mod config;
pub mod control_plane;
mod dashboard;
pub mod data_dir;
mod doctor;
pub mod host;
mod node;
mod personal;
pub mod process;
pub mod run;
mod team;
mod transfer;

/// The version with the commit that it was built from, such as `0.2.0 (328fa2eb)`.
const VERSION: &str = env!("FULL_VERSION");
