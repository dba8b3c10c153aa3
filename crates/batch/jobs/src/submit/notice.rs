//! Checks the `--on-failure` command of a new Job, and waits for that of a failed one.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use piecework_batch_api::extensions::{NOTICE_FINALIZER, Notice, ON_FAILURE_ANNOTATION};
use piecework_client::{
    clock::SystemClock,
    path::namespace_path,
    untyped::{ApiClient, Failure, Reporter},
};
use piecework_explain::{explain, text::neutralize};
use piecework_reconcile::batch::notice::{FAILED_REASON, build_job, find_condition, format_name};
use tokio::time::sleep;

use super::{created::CreatedJob, plan::JobOrigin, preflight, request::SubmitRequest};
use crate::{
    command::{host, notice},
    limits::WEBHOOK_POLL_INTERVAL,
    names::{self, Access, JobName},
    object::{
        access::pod_spec,
        fields::{HOSTNAME_LABEL, encode},
        requests::{decode, get_job},
    },
    state::why,
};

/// Checks the caller's notice as if it were submitted with `--host`, and chooses its node.
///
/// # Errors
///
/// Fails if the server would not run it, or if a request fails.
pub async fn check(
    client: &ApiClient,
    job: &mut Job,
    request: &SubmitRequest,
) -> Result<(), Failure> {
    let own = request.caller.as_ref().and_then(|caller| notice::find_own(job, caller));
    let (Some(caller), Some(mut own)) = (&request.caller, own) else {
        // A temporary server refuses another user's command. That could wait forever for its node,
        // or run on this host although the caller has not asked for it.
        if request.is_ephemeral_server && Notice::from_job(job).is_some() {
            return Err(Failure::usage(format!(
                "the --on-failure command of job/{} is another user's; remove the annotation \
                 {ON_FAILURE_ANNOTATION}",
                job.name_any()
            )));
        }
        return Ok(());
    };
    let mut command: Job = decode(&build_job(job, &own, ""))?;
    command.metadata.owner_references = None;
    let checking = async {
        host::resolve_program(&mut command, caller)?;
        let is_ephemeral = request.is_ephemeral_server;
        preflight::check(
            client,
            &mut command,
            Some(caller),
            is_ephemeral,
            JobOrigin::Options,
            &[],
            false,
        )
        .await?;
        let path =
            format!("{}?dryRun=All", namespace_path::<Job>(&job.namespace().unwrap_or_default()));
        client.post(&path, &encode(&command)?).await
    };
    let refuse = |reason: String| {
        Failure::usage(format!("--on-failure runs its command as a --host Job: {reason}"))
    };
    checking.await.map_err(|failure| match failure {
        Failure::Usage(reason) => refuse(reason),
        Failure::Status(_) => refuse(failure.to_string()),
        other => other,
    })?;
    let node = pod_spec(&command).node_selector.as_ref().and_then(|all| all.get(HOSTNAME_LABEL));
    own.node = node.cloned().unwrap_or_default();
    notice::write(job, &own);
    Ok(())
}

/// Waits until the notice of a finished Job has ended, and reports it unless it has succeeded.
pub(super) async fn wait(
    client: &ApiClient,
    job: &CreatedJob,
    reporter: &dyn Reporter,
) -> Result<(), Failure> {
    let namespace = &job.object.namespace;
    let mut reported = None;
    loop {
        let stored = get_job(client, namespace, &job.object.name).await?;
        let condition = find_condition(&stored).filter(|condition| condition.status != "True");
        if let Some(condition) = condition.filter(|condition| condition.reason != reported) {
            reported.clone_from(&condition.reason);
            reporter.report(&neutralize(condition.message.as_deref().unwrap_or_default()));
            if reported.as_deref() == Some(FAILED_REASON) {
                let name = JobName::of_job(&format_name(&stored));
                let notice = names::resolve(client, namespace, &name, Access::Read).await?;
                let failed = Box::pin(why::gather(client, &SystemClock, &notice));
                let mut explanation = explain(&failed.await?);
                explanation.commands.clear();
                reporter.report(explanation.to_string().trim_end());
            }
        }
        if !stored.finalizers().iter().any(|name| name == NOTICE_FINALIZER) {
            return Ok(());
        }
        sleep(WEBHOOK_POLL_INTERVAL).await;
    }
}
