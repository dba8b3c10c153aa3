//! Chooses the namespace of a local run for a command that only reads, and has no `--namespace`.

use std::collections::BTreeSet;

use piecework_batch_api::history::JobOutcome;
use piecework_cli::{JobAccess, JobQuery, ServerFlags, options::Scope};
use piecework_manifests::error::RunError;

use super::{
    local_jobs::{LocalHistory, LocalJob},
    run_location::{list_histories, may_server_have_later},
};

/// The namespace of a local run whose manifest names none.
const DEFAULT: &str = "default";

/// Sets the namespace in `scope` if the Jobs of `query` are local ones outside the default.
///
/// # Errors
///
/// Fails if a name is ambiguous, or if the Jobs are in different namespaces.
pub async fn infer(
    flags: &ServerFlags,
    query: &JobQuery,
    scope: &mut Scope,
) -> Result<(), RunError> {
    if scope.namespace.is_some() || query.jobs.is_empty() {
        return Ok(());
    }
    let histories = list_histories(flags);
    let mut chosen = BTreeSet::new();
    for reference in &query.jobs {
        let mut jobs =
            Vec::from_iter(histories.iter().flat_map(|one| list_jobs(one, &reference.name)));
        // Only a run in progress has objects. Otherwise the command is meant for the server.
        if matches!(query.access, JobAccess::Object | JobAccess::Watch) {
            jobs.retain(|job| job.outcome == JobOutcome::Active);
        }
        jobs.sort_by_key(|job| std::cmp::Reverse(job.started_at));
        let Some(last) = jobs.first().filter(|job| job.metadata.namespace != DEFAULT) else {
            return Ok(());
        };
        if may_server_have_later(flags, reference, last).await {
            return Ok(());
        }
        let namespaces = Vec::from_iter(jobs.iter().map(|job| &*job.metadata.namespace));
        chosen.extend(choose(&format!("job/{}", reference.name), &namespaces)?.map(str::to_owned));
    }
    if chosen.len() > 1 {
        return Err(RunError::rejected(
            "these Jobs are in different namespaces; use one command for each",
        ));
    }
    scope.namespace = chosen.pop_first();
    Ok(())
}

/// Returns what a name means in each namespace. The command reports a broken archive later.
fn list_jobs(history: &LocalHistory, name: &str) -> Vec<LocalJob> {
    let mut namespaces = history.list_namespaces(name).unwrap_or_default();
    if !namespaces.is_empty() {
        // The directory's server may have used the name since.
        namespaces.insert(DEFAULT.into());
    }
    namespaces.iter().filter_map(|namespace| history.find_job(namespace, name).ok()?).collect()
}

/// Chooses among the `namespaces` that have an object called `title`, newest first. The default
/// wins if it has the newest, because suggested commands leave it out.
///
/// # Errors
///
/// Fails with the choices if there are several otherwise.
pub(super) fn choose<'a>(title: &str, namespaces: &[&'a str]) -> Result<Option<&'a str>, RunError> {
    let distinct = BTreeSet::from_iter(namespaces);
    if distinct.len() <= 1 || namespaces[0] == DEFAULT {
        return Ok(namespaces.first().copied());
    }
    let choices = Vec::from_iter(distinct.iter().map(|namespace| format!("-n {namespace}")));
    Err(RunError::rejected(format!(
        "local runs have {title} in several namespaces; add {}",
        choices.join(" or ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_ambiguous_unless_the_default_namespace_used_it_last() {
        let choose = |namespaces| choose("job/a", namespaces).map_err(|error| error.message);
        assert_eq!(choose(&[]), Ok(None));
        assert_eq!(choose(&["shop", "shop"]), Ok(Some("shop")));
        assert_eq!(choose(&["default", "shop"]), Ok(Some("default")));
        let error = choose(&["shop", "default"]).unwrap_err();
        assert!(error.ends_with("add -n default or -n shop"), "{error}");
    }
}
