//! Connects the client subcommands to a server or to the local history.

use std::process::ExitCode;

use anyhow::Context;
use piecework_cli::{Verb, run_verb};
use piecework_manifests::error::RunError;
use piecework_telemetry::format_error_chain;

use crate::{
    client::{
        job_location::locate,
        print_note,
        selection::{Connection, find_data_dir, reject_override},
    },
    data_dir::ephemeral,
};

/// Runs a client subcommand and returns its exit code.
pub async fn execute(verb: Verb) -> ExitCode {
    ExitCode::from(match connect(&verb).await {
        Ok(Connection { client, not_found_hint, .. }) => {
            run_verb(client, verb, not_found_hint).await
        }
        Err(error) => match error.downcast::<RunError>() {
            Ok(error) => {
                print_note(&error.message);
                error.exit_code
            }
            Err(error) => {
                print_note(&format!("piecework: {}", format_error_chain(&*error)));
                verb.error_code()
            }
        },
    })
}

async fn connect(verb: &Verb) -> anyhow::Result<Connection> {
    let flags = verb.server();
    let selection = locate(flags, &verb.build_job_query()).await?;
    // `locate` has checked that the Jobs to cancel are not those of a stopped server.
    let is_located = matches!(verb, Verb::Cancel(_)) && flags.kubeconfig.is_none();
    if verb.is_destructive() && !is_located {
        reject_override(flags, &selection)?;
    }
    if verb.works_offline() {
        return selection.connect_to_history().await;
    }
    let connection = selection.connect_to_server();
    if connection.is_err()
        && matches!(verb, Verb::Cancel(_) | Verb::Delete(_) | Verb::Suspend(_))
        && let Some(directory) = find_data_dir(flags)
        && ephemeral::has_live_run(&directory)
    {
        return connection.context(
            "a `piecework run` is in progress; to stop its Job, interrupt that run with Ctrl-C or \
             SIGINT\nFor other Jobs",
        );
    }
    connection
}
