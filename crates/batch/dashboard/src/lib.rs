//! The web dashboard: an embedded single-page application and its gateway to the API.
//!
//! The gateway runs in the user's own process, listens on loopback, and calls the public API with
//! the user's credentials. It serves a fixed set of views and actions, which
//! `ui/src/api/types.ts` describes. It is not a general proxy. ADR 0047 explains the design.
//!
//! # Modules
//!
//! - `server`, `assets`: the listener, the routes and the embedded files.
//! - `auth`, `peer`, `guard`: sign-in, and the checks that every request passes.
//! - `views`: read-only summaries, one per page or panel.
//! - `actions`: changes, made by the same code as the corresponding commands.
//! - `typescript`: the test that generates the front end's types.

mod actions;
mod assets;
mod auth;
mod blocking;
mod error;
mod form;
mod gateway;
mod guard;
mod peer;
mod server;
#[cfg(test)]
mod typescript;
mod views;

pub use auth::Audience;
pub(crate) use error::ApiError;
pub use gateway::{Gateway, Mode};
pub use server::Dashboard;
