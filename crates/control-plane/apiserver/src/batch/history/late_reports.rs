//! Handles reports from a node that comes back after its Pods were declared failed.
//!
//! The Job has counted those Pods and may have run their items again, so a late report must not
//! change any outcome.

use piecework_batch_api::history::{AttemptEntry, ContainerRole, JobOutcome, NODE_LOST_REASON};
use piecework_history::{Archive, Error};
use piecework_json::Value;

use super::{
    History,
    executor::Pool,
    has_code,
    unreported::{self, PodEvent},
};
use crate::error::ApiResult;

impl History {
    /// Rewrites late attempts to agree with what the Job has already counted. They keep their exit
    /// codes and output. All `entries` belong to `pod`, which is `None` if it was removed.
    pub(crate) async fn overrule_late_reports(
        &self,
        job_uid: &str,
        pod: Option<&Value>,
        entries: &mut [AttemptEntry],
    ) -> ApiResult<()> {
        let mut lost = match (pod, entries.first()) {
            (Some(pod), _) if pod["status"]["phase"] == "Failed" => {
                let job = self.find_job_of(pod).await?;
                let now = self.storage.now();
                unreported::derive(pod, PodEvent::Removed, job.as_ref(), now)?
            }
            (None, Some(first)) => {
                let job = job_uid.to_owned();
                let pod = first.attempt.pod_uid.clone();
                let list = move |archive: &Archive| match archive.list_pod_attempts(&job, &pod) {
                    Err(Error::NotFound(_)) => Ok(Vec::new()),
                    result => result,
                };
                self.executor.run(Pool::Read, list).await?
            }
            _ => return Ok(()),
        };
        lost.retain(|attempt| attempt.reason == NODE_LOST_REASON);
        // The Job controller reads the attempts of a failed Pod only once, and assigns the items
        // without a result to other Pods. A success that arrives later must not count.
        let summary = self.get_summary(job_uid).await;
        let is_reassigned = !has_code(&summary, 404) && {
            let record = summary?.record;
            record.succeeds_once && record.outcome != JobOutcome::Interrupted
        };
        for AttemptEntry { attempt, .. } in entries {
            // A batch runs its items in ascending order, so this matches the item that was running
            // when the node was lost, and all later ones.
            let loss = lost.iter().find(|loss| {
                (&loss.pod_uid, &loss.container) == (&attempt.pod_uid, &attempt.container)
                    && (loss.restart, loss.index) <= (attempt.restart, attempt.index)
            });
            if let Some(loss) = loss {
                attempt.failed = loss.failed;
                attempt.interrupted = !loss.failed;
                attempt.reason = NODE_LOST_REASON.to_owned();
            } else if is_reassigned && attempt.container_role == ContainerRole::Main {
                attempt.mark_superseded();
                // Only attempts from a journal have a checksum. They are reported before the Pod's
                // status shows them, so the Job has not counted this failure.
                if attempt.failed && attempt.checksum.is_some() {
                    attempt.mark_interrupted();
                }
            }
        }
        Ok(())
    }
}
