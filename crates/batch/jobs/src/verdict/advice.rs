//! Chooses the commands that settle a doubt, so that each works as it is printed.

use piecework_batch_api::sweep::find_original_uid;

use super::{Visited, changes::Changes};
use crate::{command::rerun::is_gang, suggestion::suggest_for, sweep::Sweep};

/// The purpose of each command, and the command.
pub(super) type Advice = Vec<(String, String)>;

/// Advises on the `changes` of `sweep`. Those of a stale dependency must be settled there first.
pub(super) async fn advise(sweep: &Sweep, changes: &Changes, visited: &Visited) -> Advice {
    let (client, job) = (&sweep.reader.client, &sweep.newest.job);
    let namesakes = sweep.list_namesakes(sweep.name()).await.unwrap_or_default();
    let is_reused = namesakes.first().is_some_and(|it| it.metadata.uid != find_original_uid(job));
    let (&last, uid) = sweep.uids.last_key_value().expect("a sweep knows its original");
    let name = if is_reused { uid } else { sweep.name() };
    if last > sweep.newest.continuation.number {
        let purpose = "read those of its last run".into();
        return vec![(purpose, suggest_for(client, job, &["results", name]))];
    } else if let Some((_, first)) = visited.advice.iter().find(|(it, _)| changes.contains(it)) {
        return first.clone();
    }
    let choices = [
        (format!("run the stale items of job/{} again", sweep.name()), "rerun"),
        ("accept their results".into(), "keep"),
    ];
    // A gang cannot have a run without members, which would record the acceptance.
    let choices = choices.into_iter().take(if is_gang(job) { 1 } else { 2 });
    let suggest =
        |policy| suggest_for(client, job, &["rerun", name, "--failed", "--stale", policy]);
    choices.map(|(purpose, policy)| (purpose, suggest(policy))).collect()
}
