//! Connects the client subcommands to a server or to the local history.

use std::{io::Write, process::ExitCode};

use anyhow::Context;
use piecework_cli::{Verb, run_verb};
use piecework_telemetry::format_error_chain;

use crate::{
    client::selection::{Connection, connect_to_history, connect_to_server, reject_override},
    data_dir::{self, ephemeral},
};

/// Runs a client subcommand and returns its exit code.
pub async fn execute(verb: Verb) -> ExitCode {
    ExitCode::from(match connect(&verb).await {
        Ok(Connection { client, not_found_hint, .. }) => {
            run_verb(client, verb, not_found_hint).await
        }
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "piecework: {}", format_error_chain(&*error));
            verb.error_code()
        }
    })
}

async fn connect(verb: &Verb) -> anyhow::Result<Connection> {
    let flags = verb.server();
    if verb.is_destructive() {
        reject_override(flags)?;
    }
    if verb.works_offline() {
        return connect_to_history(flags).await;
    }
    let connection = connect_to_server(flags).await;
    if connection.is_err()
        && matches!(verb, Verb::Cancel(_) | Verb::Delete(_) | Verb::Suspend(_))
        && let Some(directory) = flags.data_dir.clone().or_else(|| data_dir::default_path().ok())
        && ephemeral::has_live_run(&directory)
    {
        return connection.context(
            "a `piecework run` is in progress; to stop its Job, interrupt that run with Ctrl-C or \
             SIGINT\nFor other Jobs",
        );
    }
    connection
}
