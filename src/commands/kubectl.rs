//! Connects the client subcommands to a server or to the local history.

use std::process::ExitCode;

use piecework_batch_api::history::JobOutcome;
use piecework_cli::{
    Context, Verb, commands::wait_outcome::report_unreachable, run_verb, terminal::Terminal,
};
use piecework_client::untyped::{ERROR_LABEL, format_error};
use piecework_manifests::error::{FAILED, REJECTED, RunError};
use piecework_telemetry::format_error_chain;

use crate::{
    client::{
        job_location::locate,
        last_job,
        local_jobs::{LocalHistory, LocalJob},
        namespace, offline,
        pod_location::{PodLocation, locate_pod},
        print_note, print_warning,
        run_location::{self, find_run, list_runs},
        selection::{Connection, Selection},
    },
    data_dir::live_run::LiveRun,
    personal::launch::Purpose,
};

/// Runs a client subcommand and returns its exit code.
pub async fn execute(mut verb: Verb) -> ExitCode {
    if let Err(failure) = verb.read_manifests(&Terminal::standard()) {
        return report(&verb, RunError::from(failure).into()).into();
    }
    let flags = verb.server().clone();
    if let Some((scope, job)) = verb.find_omitted_job() {
        match last_job::find(&flags, scope).await {
            Ok(last) => {
                print_note(&format!("Your last Job is job/{}.", last.name));
                *job = Some(format!("job/{}", last.reference));
                scope.namespace = scope.namespace.take().or(last.namespace);
            }
            Err(error) => return report(&verb, error).into(),
        }
    }
    let query = verb.build_job_query();
    if let Some(scope) = verb.find_read_scope()
        && let Err(error) = namespace::infer(&flags, &query, scope).await
    {
        return report(&verb, error.into()).into();
    }
    let mut code = 0;
    for mut verb in split_among_runs(verb) {
        code = code.max(dispatch(&mut verb).await.unwrap_or_else(|error| report(&verb, error)));
    }
    code.into()
}

/// Makes one `cancel` for each Job if they may belong to different runs.
fn split_among_runs(verb: Verb) -> Vec<Verb> {
    match &verb {
        Verb::Cancel(cancel)
            if !cancel.options.all
                && cancel.options.index.is_none()
                && !list_runs(&cancel.server).is_empty() =>
        {
            let select = |job: &String| {
                let mut cancel = cancel.clone();
                cancel.options.jobs = vec![job.clone()];
                Verb::Cancel(cancel)
            };
            cancel.options.jobs.iter().map(select).collect()
        }
        _ => vec![verb],
    }
}

async fn dispatch(verb: &mut Verb) -> anyhow::Result<u8> {
    if let Verb::Logs(logs) = verb
        && let Some(location) = locate_pod(&logs.server, &mut logs.options).await?
    {
        return match location {
            PodLocation::Run(run) => Ok(execute_on_run(verb, &run).await?.unwrap_or(FAILED)),
            PodLocation::History(path) => {
                let context =
                    Context::new(offline::serve_history(&path).await?, Terminal::standard());
                Ok(run_verb(context, verb.clone(), None).await)
            }
        };
    }
    let verb = &*verb;
    if let Some(run) = find_run(verb.server(), &verb.build_job_query()).await?
        && let Some(code) = execute_on_run(verb, &run).await?
    {
        return Ok(code);
    }
    if matches!(verb, Verb::Get(_) | Verb::Describe(_)) {
        list_runs(verb.server()).iter().for_each(run_location::point_to_objects);
    }
    let selection = locate(verb.server(), &verb.build_job_query()).await;
    if verb.covers_all_runs() {
        return execute_everywhere(verb, selection).await;
    }
    let selection = selection?;
    let Connection { client, not_found_hint, .. } = match verb {
        Verb::Apply(_) | Verb::Trigger(_) => {
            selection.connect_to_server(Purpose::Submit { uses_gpus: false }).await?
        }
        _ if verb.works_offline() && !waits_for_server(verb, &selection) => {
            selection.connect_to_history().await?
        }
        _ => selection.connect_to_server(Purpose::Use).await?,
    };
    Ok(run_verb(Context::new(client, Terminal::standard()), verb.clone(), not_found_hint).await)
}

/// Returns `None` if the run ends first, and the history can finish the command.
async fn execute_on_run(verb: &Verb, run: &LiveRun) -> anyhow::Result<Option<u8>> {
    if matches!(verb, Verb::Suspend(_)) && run.info.shares_stdin {
        let message = format!(
            "cannot suspend {}: its command has the run's standard input, so it could not start \
             again; press Ctrl-Z in its terminal instead",
            run.describe()
        );
        return Err(RunError::rejected(message).into());
    }
    tokio::select! {
        biased;
        code = run_verb(open_run(run).await?, verb.clone(), None) => Ok(Some(code)),
        () = run.wait_for_end() => {
            if matches!(verb, Verb::Wait(_)) {
                return Ok(None);
            }
            let message = format_error(format!(
                "{} ended before this command did; repeat it to read the history",
                run.describe()
            ));
            let lacks_output = matches!(verb, Verb::Logs(_) | Verb::Results(_));
            Err(RunError { message, exit_code: if lacks_output { FAILED } else { REJECTED } }.into())
        }
    }
}

/// Runs the command on the server, if there is one, and on every run.
async fn execute_everywhere(
    verb: &Verb,
    selection: anyhow::Result<Selection>,
) -> anyhow::Result<u8> {
    let (stopped, runs): (Vec<_>, Vec<_>) =
        list_runs(verb.server()).into_iter().partition(LiveRun::is_stopped);
    stopped.iter().for_each(|run| print_warning(&run.describe_stop()));
    let mut others = Vec::new();
    for run in &runs {
        others.push(open_run(run).await?);
    }
    let mut is_complete = stopped.is_empty();
    let connection = match selection {
        Ok(selection) if !selection.may_have_work() && !others.is_empty() => Ok(None),
        Ok(selection) => selection.connect_to_server(Purpose::Use).await.map(Some),
        Err(error) => Err(error),
    };
    let mut context = match connection {
        Ok(Some(server)) => Context::new(server.client, Terminal::standard()),
        Ok(None) => others.remove(0),
        Err(error) if others.is_empty() => return Err(error),
        Err(error) => {
            print_warning(&format!("this covers only `piecework run`: {error:#}"));
            is_complete = false;
            others.remove(0)
        }
    };
    context.runs = others;
    let code = run_verb(context, verb.clone(), None).await;
    Ok(if matches!(verb, Verb::Cancel(_)) && !is_complete { REJECTED } else { code })
}

async fn open_run(run: &LiveRun) -> anyhow::Result<Context> {
    let context = Context::new(run_location::connect(run).await?, Terminal::standard());
    Ok(Context { is_run: true, ..context })
}

/// Prints an error that has kept the command from its server, and returns the exit code.
fn report(verb: &Verb, error: anyhow::Error) -> u8 {
    let (message, code) = match error.downcast::<RunError>() {
        Ok(error) => (error.message, error.exit_code),
        Err(error) => (format_error(format_error_chain(&*error)), REJECTED),
    };
    if let Verb::Wait(wait) = verb {
        report_unreachable(
            &Terminal::standard(),
            &wait.options,
            message.trim_start_matches(ERROR_LABEL),
        );
    }
    print_note(&message);
    code
}

/// Returns whether the command waits for a Job that only the directory's server can finish.
fn waits_for_server(verb: &Verb, selection: &Selection) -> bool {
    let history = selection.data_dir().and_then(LocalHistory::open);
    let (Verb::Wait(_), Some(history)) = (verb, history) else { return false };
    verb.build_job_query().jobs.iter().any(|job| {
        let found = history.find_job(job.namespace.as_deref().unwrap_or("default"), &job.name);
        matches!(found, Ok(Some(LocalJob { run_id: None, outcome: JobOutcome::Active, .. })))
    })
}
