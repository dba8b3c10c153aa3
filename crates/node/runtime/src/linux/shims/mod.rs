//! The agent's connection to shims: spawning, reuse and liveness checks.

pub(crate) mod handle;
pub(crate) mod pool;
pub(crate) mod spawner;
