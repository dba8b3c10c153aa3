//! Node agent setup shared by `piecework server`, `agent` and `run`.

pub mod ownership;
pub mod runtime;

use tokio::task::JoinError;

/// Why a node agent is not there any more, in a line.
pub fn ended(agent: Result<Result<(), piecework_node::Error>, JoinError>) -> String {
    match agent {
        Ok(Ok(())) => "the node agent ended".into(),
        Ok(Err(why)) => format!("the node agent ended: {why}"),
        Err(error) => format!("the node agent ended: {error}"),
    }
}
