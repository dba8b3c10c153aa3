//! Node agent setup shared by `piecework server`, `agent` and `run`.

pub mod orphans;
pub mod ownership;
pub mod runtime;
pub mod shutdown;

use tokio::task::JoinError;

/// Describes why the node agent exited.
pub fn describe_exit(agent: Result<Result<(), piecework_agent::Error>, JoinError>) -> String {
    match agent {
        Ok(Ok(())) => "the node agent exited".into(),
        Ok(Err(error)) => format!("the node agent exited: {error}"),
        Err(error) => format!("the node agent exited: {error}"),
    }
}
