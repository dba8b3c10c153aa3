//! Connects the client subcommands to a server or to the local history.

use std::{path::Path, process::ExitCode};

use anyhow::Context;
use piecework_cli::{
    Verb, commands::wait_outcome::report_unreachable, run_verb, terminal::Terminal,
};
use piecework_manifests::error::RunError;
use piecework_telemetry::format_error_chain;

use crate::{
    client::{
        job_location::locate,
        local_jobs::LocalHistory,
        print_note,
        selection::{Connection, find_data_dir, reject_override},
    },
    data_dir::ephemeral,
};

/// Runs a client subcommand and returns its exit code.
pub async fn execute(mut verb: Verb) -> ExitCode {
    ExitCode::from(match connect(&verb).await {
        Ok(Connection { client, not_found_hint, url, data_dir, .. }) => {
            if let (None, Some(directory)) = (url, data_dir) {
                mark_stranded_jobs(&mut verb, &directory);
            }
            run_verb(client, verb, not_found_hint).await
        }
        Err(error) => {
            let (message, code) = match error.downcast::<RunError>() {
                Ok(error) => (error.message, error.exit_code),
                Err(error) => {
                    (format!("piecework: {}", format_error_chain(&*error)), verb.error_code())
                }
            };
            if let Verb::Wait(wait) = &verb {
                report_unreachable(&Terminal::standard(), &wait.options, &message);
            }
            print_note(&message);
            code
        }
    })
}

/// Tells `wait` which Jobs belong to the stopped server of `directory`. Their records look like
/// those of a `piecework run` in progress.
fn mark_stranded_jobs(verb: &mut Verb, directory: &Path) {
    let jobs = verb.build_job_query().jobs;
    let Verb::Wait(wait) = verb else { return };
    let Some(history) = LocalHistory::open(directory) else { return };
    for job in jobs {
        let found = history.find_job(job.namespace.as_deref().unwrap_or("default"), &job.name);
        if matches!(found, Ok(Some(local)) if !local.is_run) {
            wait.options.stranded.push(job.name);
        }
    }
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
