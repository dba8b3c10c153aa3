//! The `delete` command: deletes objects by name, manifest or label, and watches until they are
//! gone.

use std::time::Duration;

use futures::{StreamExt, stream};
use piecework_api::custom;
use piecework_batch_api::history::JobOutcome;
use piecework_client::untyped::{
    Failure, Reporter,
    discovery::Resources,
    object::{SelectedObject, wait_for_deletion},
};
use piecework_jobs::{suggestion::suggest, sweep::Sweep};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::select::{Selection, select};
use crate::{Context, Lookup, limits::MAX_CONCURRENT_REQUESTS, options::DeleteOptions, target};

/// Deletes the selected objects and prints one line for each.
///
/// # Errors
///
/// Fails if the options or the selection are invalid. Failed deletions and timeouts are returned
/// together at the end.
pub async fn delete(
    context: &Context,
    options: DeleteOptions,
    job: Option<Lookup>,
) -> Result<(), Failure> {
    let body = build_delete_options(&options)?;
    let resources = Resources::discover(&context.client).await?;
    let named = match target::find_objects(context, &resources, &options.targets, job, true).await {
        Err(failure) if options.ignore_not_found && failure.is_not_found() => return Ok(()),
        named => named?,
    };
    let targets = target::qualify(&options.targets, &named);
    let selection = Selection {
        targets: &targets,
        objects: options.objects.as_deref(),
        selector: options.selector.as_deref(),
        all: options.all,
        all_namespaces: options.all_namespaces,
    };
    let mut selected = select(context, &resources, &options.scope, selection).await?;
    // CustomResourceDefinitions go last, because deleting one also deletes its objects.
    selected.sort_by_key(|object| object.resource.group == custom::GROUP);
    if matches!(options.cascade.as_str(), "true" | "false") {
        let replacement = if options.cascade == "true" { "background" } else { "orphan" };
        context.terminal.warn(&format!(
            "--cascade={} is deprecated (boolean value) and can be replaced with \
             --cascade={replacement}.",
            options.cascade
        ));
    }
    if options.force {
        context.terminal.warn(
            "Immediate deletion does not wait for confirmation that the running resource \
             has been terminated. The resource may continue to run on the cluster indefinitely.",
        );
    }
    if selected.is_empty() {
        context.terminal.write_stderr_line("No resources found");
        return Ok(());
    }
    let mut failures = Vec::new();
    let mut pending = Vec::new();
    let mut jobs = Vec::new();
    let send = async |object: &SelectedObject| {
        let mut body = body.clone();
        // Another Job may take the name while its earlier runs are being deleted.
        if let Some(meant) = named.iter().find(|one| one.name == object.name && !one.uid.is_empty())
        {
            body["preconditions"] = json!({"uid": meant.uid});
        }
        context.client.delete(&object.path(), &body).await
    };
    // Concurrent deletions share the server's syncs. Types keep their order, as do a name's runs.
    let concurrency = if named.is_empty() { MAX_CONCURRENT_REQUESTS } else { 1 };
    let groups = selected.chunk_by(|one, next| one.resource.plural == next.resource.plural);
    let groups =
        Vec::from_iter(groups.map(|group| {
            stream::iter(Vec::from_iter(group.iter().map(&send))).buffered(concurrency)
        }));
    let mut responses = stream::iter(groups).flatten();
    for object in &selected {
        let Some(response) = responses.next().await else { break };
        match response {
            Ok(response) => {
                let verb = if options.force { "force deleted" } else { "deleted" };
                context.terminal.write_result(&match options.output.as_deref() {
                    Some(_) => format!("{}\n", object.qualified_name()),
                    None => {
                        format!("{} \"{}\" {verb}\n", object.resource.full_singular(), object.name)
                    }
                })?;
                let uid = response["details"]["uid"]
                    .as_str()
                    .or(response["metadata"]["uid"].as_str())
                    .unwrap_or_default()
                    .to_string();
                if object.resource.full_singular() == "job.batch" {
                    jobs.push(object.clone());
                }
                // A server answers with the object for as long as it remains.
                if response["kind"] != "Status" {
                    pending.push((object, uid));
                }
            }
            // A missing object is an error only if it was selected by name or manifest.
            Err(failure)
                if failure.is_not_found()
                    && (options.ignore_not_found || options.all || options.selector.is_some()) => {}
            Err(failure) => failures.push(failure),
        }
    }
    if let [job] = &jobs[..] {
        note_running_rerun(context, job).await;
    }
    if options.wait {
        let limit = if options.timeout.is_zero() { Duration::MAX } else { options.timeout };
        let start = Instant::now();
        for (object, uid) in &pending {
            let remaining = limit.saturating_sub(start.elapsed());
            let Ok(result) =
                timeout(remaining, wait_for_deletion(&context.client, object, uid)).await
            else {
                let name = object.qualified_name();
                let message = format!("timed out waiting for the deletion of {name}");
                failures.push(Failure::usage(message));
                // The timeout covers all objects, so there is no time left to check the others.
                break;
            };
            failures.extend(result.err());
        }
    }
    Failure::combine(failures)
}

/// As in kubectl, only the named object is deleted.
async fn note_running_rerun(context: &Context, job: &SelectedObject) {
    let name = &job.name;
    if let Ok(sweep) = Sweep::find_existing(&context.client.silence(), &job.namespace, name).await
        && sweep.newest.outcome == JobOutcome::Active
        && sweep.newest.job.metadata.name.as_ref() != Some(name)
    {
        let cancel = suggest(&context.client, &job.namespace, &["cancel", name]);
        let warning = format!("a rerun of job/{name} is still running; stop it with `{cancel}`");
        context.terminal.warn(&warning);
    }
}

/// Builds the `DeleteOptions` body (spec/api.md 4.5).
fn build_delete_options(options: &DeleteOptions) -> Result<Value, Failure> {
    let policy = match options.cascade.as_str() {
        "background" | "true" => "Background",
        "foreground" => "Foreground",
        _ => "Orphan",
    };
    let mut body =
        json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": policy});
    let grace = if options.now { 1 } else { options.grace_period };
    if grace == 0 && !options.force {
        // As in kubectl, a zero grace period without `--force` still waits for the node to confirm.
        body["gracePeriodSeconds"] = json!(1);
    } else if grace >= 0 {
        body["gracePeriodSeconds"] = json!(grace);
    }
    if options.force && grace > 0 {
        return Err(Failure::usage(
            "--force and --grace-period greater than 0 cannot be specified together",
        ));
    }
    if options.force && grace < 0 {
        body["gracePeriodSeconds"] = json!(0);
    }
    Ok(body)
}
