//! A Job with a short `ttlSecondsAfterFinished` would be gone, with its outcome and its logs, before the run has read them.
//!
//! In: a Job before its creation; the Jobs of a run that has printed all. Out: a longer time meanwhile, and then their own again.
//! Never: a Job without one that had one: it goes also if the run is killed.

use super::{Request, progress::Progress, submit::Created};
use crate::{
    Context,
    limits::{CLEARING_UP_TIMEOUT, FOLLOWED_TIME_TO_LIVE_SECONDS},
};
use serde_json::{Value, json};

const FIELD: &str = "ttlSecondsAfterFinished";

/// Out: the Job's own time, if it was too short. One that is not valid stays, for the server to refuse.
pub fn lengthen(job: &mut Value) -> Option<u64> {
    let field = job.get_mut("spec")?.get_mut(FIELD)?;
    let own = field.as_u64().filter(|seconds| *seconds < FOLLOWED_TIME_TO_LIVE_SECONDS)?;
    *field = json!(FOLLOWED_TIME_TO_LIVE_SECONDS);
    Some(own)
}

/// A server of the run's own takes its Jobs along anyway.
pub async fn give_back(context: &Context, request: &Request, jobs: &[Created], progress: &Progress) {
    for job in jobs.iter().filter(|_| !request.is_own_server) {
        let Some(own) = job.own_time_to_live else { continue };
        let (path, patch) = (job.object.path(), json!({"metadata": {"uid": job.uid}, "spec": {FIELD: own}}));
        let stays = |why: &str| progress.note(&format!("{} stays for {FOLLOWED_TIME_TO_LIVE_SECONDS} s: {why}", job.object.title()));
        match tokio::time::timeout(CLEARING_UP_TIMEOUT, context.server.merge_patch(&path, &patch)).await {
            Ok(Err(failure)) if !failure.is_not_found() => stays(&failure.to_string()),
            Ok(_) => {}
            Err(_) => return stays("the server does not answer"),
        }
    }
}
