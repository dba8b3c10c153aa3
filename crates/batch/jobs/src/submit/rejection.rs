//! Adds the remedy to a server's refusal of a Job.

use kube::ResourceExt;
use piecework_batch_api::items::batch::find_conflicts;
use piecework_client::untyped::{Failure, format_help};
use piecework_explain::text::quote;

use super::{plan::JobPlan, submission::Submission};
use crate::{
    object::{
        fields::{uses_batches, uses_host},
        requests::get_job,
        status::determine_outcome,
    },
    suggestion::suggest,
    sweep::refuse_unfinished,
};

/// Returns `failure`, which the creation of `plan` has ended with, and what to do about it.
pub(super) async fn explain(
    submission: &Submission<'_>,
    plan: &JobPlan,
    failure: Failure,
) -> Failure {
    let Failure::Status(mut status) = failure else { return failure };
    let client = submission.client;
    let namespace = plan.job.namespace().unwrap_or_default();
    let name = plan.job.name_any();
    let remedy = if status["code"] == 404 && status["details"]["kind"] == "namespaces" {
        let manifest =
            format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {namespace:?}}}}}");
        let apply = suggest(client, client.default_namespace(), &["apply", "-f", "-"]);
        format!("\n{}", format_help(format!("to create it: echo {} | {apply}", quote(&manifest))))
    } else if status["code"] == 409 {
        if let Some(base) = plan.base.as_ref().filter(|_| plan.has_earlier_run()) {
            return base.describe_conflict(client, &namespace);
        }
        // Deleting a Job that is running would end its work. One of this input is rolled back.
        if let Ok(other) = get_job(client, &namespace, &name).await
            && determine_outcome(&other).is_none()
            && submission.all_jobs.iter().all(|own| own.job.metadata.uid != other.metadata.uid)
        {
            return refuse_unfinished(client, &other);
        }
        let command = suggest(client, &namespace, &["delete", &format!("job/{name}")]);
        format!("; delete it first with `{command}`, or use another name")
    } else if has_batch_conflicts(plan) {
        // The message then has all causes, which would otherwise be listed in its place.
        status["details"].take();
        "; to give each item its own Pod, add --batch off".to_owned()
    } else {
        return Failure::Status(status);
    };
    let message = status["message"].as_str().unwrap_or_default();
    status["message"] = format!("{message}{remedy}").into();
    Failure::Status(status)
}

/// `--host` implies batches, so the user may not know of them.
fn has_batch_conflicts(plan: &JobPlan) -> bool {
    uses_batches(&plan.job)
        && uses_host(&plan.job)
        && plan.encode().is_ok_and(|job| !find_conflicts(&job["spec"].clone().into()).is_empty())
}
