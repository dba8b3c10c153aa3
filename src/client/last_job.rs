//! Chooses between the user's last Job on the server and that in the local history.

use std::collections::BTreeSet;

use anyhow::Context;
use piecework_cli::{ServerFlags, options::Scope};
use piecework_client::untyped::{ApiClient, Silent};
use piecework_jobs::last_job::{self, LastJob};

use super::{
    job_location::{is_isolated, limit_lookup},
    local_jobs::LocalHistory,
    offline, print_warning,
    selection::{self, Selection},
};

/// Returns the Job that a command means if it names none.
///
/// # Errors
///
/// Fails if there is none, or if the server or a local history cannot be read. If the local history
/// has a Job, an unreachable server causes only a warning, as it does with a name.
pub async fn find(flags: &ServerFlags, scope: &Scope) -> anyhow::Result<LastJob> {
    let local = selection::find_data_dir(flags).filter(|_| !is_isolated(flags));
    let mut directories = BTreeSet::from_iter(local);
    let on_server = match selection::select(flags).await {
        Ok(Selection::Server(server)) => limit_lookup(search(server.client, scope)).await,
        Ok(Selection::Directory { path, .. }) => {
            directories.insert(path);
            Ok(None)
        }
        Err(error) => Err(error),
    };
    let mut last = None;
    for history in directories.iter().filter_map(|path| LocalHistory::open(path)) {
        last = last.max(search(offline::serve_history(&history.data_dir).await?, scope).await?);
    }
    match on_server {
        Ok(found) => last = last.max(found),
        Err(error) if last.is_none() => return Err(error.context("cannot find your last Job")),
        Err(error) => {
            print_warning(&format!("there may be a later Job on the server: {error:#}"));
        }
    }
    last.context("found no Job of yours; name one, or start one with `piecework run`")
}

async fn search(client: kube::Client, scope: &Scope) -> anyhow::Result<Option<LastJob>> {
    Ok(last_job::find(&ApiClient::new(client, Silent), scope.namespace.as_deref()).await?)
}
