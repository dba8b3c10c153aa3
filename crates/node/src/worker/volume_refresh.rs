//! Keeps the files of a Pod's volumes as they should be while its containers run: tokens are replaced before they end, labels and
//! annotations follow the Pod, and what comes from ConfigMaps and Secrets follows those.
//!
//! In: versions of the Pod. Out: files, changed all at once. Never: looks without a cause, which is a token that is due, a change of the
//! Pod's metadata, or, as the kubelet does it, a period: a watch for each ConfigMap of each Pod would cost more than it tells.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Volume};
use piecework_client::backoff::{Backoff, RetryLimits};
use piecework_client::clock::Clock;
use piecework_client::clock_jump::CLOCK_LOOK_PERIOD;
use piecework_client::error_log::plain;
use tokio::sync::watch;

use super::pod_volumes::PodVolumes;
use super::sources;
use crate::context::Context;
use crate::context::root_ca;
use crate::host::disk;
use crate::limits::{CLOCK_SET_BACK, FILES_PERIOD, WRITE_RETRY_BASE, WRITE_RETRY_CAP};
use crate::resolve::projected::Origin;
use crate::resolve::sources::{Sources, Wanted};
use crate::resolve::token::{renewal, renewal_since};
use crate::resolve::volumes;
use crate::volumes::atomic_writer;

/// Whether the Pod has a volume whose files change with time or with the Pod.
pub fn needed(pod: &Pod) -> bool {
    volumes_of(pod).next().is_some()
}

fn volumes_of(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_ref());
    volumes.into_iter().flatten().filter(|volume| {
        volume.projected.is_some() || volume.downward_api.is_some() || volume.config_map.is_some() || volume.secret.is_some()
    })
}

/// Whether there are files that somebody may change through a ConfigMap or a Secret. Every Pod has that of the cluster's authority, which
/// nobody changes.
fn follows_objects(pod: &Pod) -> bool {
    let mut wanted = Wanted::default();
    volumes_of(pod).for_each(|volume| wanted.of_volume(volume));
    !wanted.secrets.is_empty() || wanted.config_maps.iter().any(|name| name != root_ca::NAME)
}

/// Whether there are files with labels or annotations.
fn follows_metadata(pod: &Pod) -> bool {
    volumes_of(pod).any(|volume| {
        let projections = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
        let projected = projections.filter_map(|source| source.downward_api.as_ref()?.items.as_ref());
        let items = volume.downward_api.iter().filter_map(|source| source.items.as_ref()).chain(projected).flatten();
        let mut paths = items.filter_map(|item| item.field_ref.as_ref()).map(|field| &field.field_path);
        paths.any(|path| path.starts_with("metadata.labels") || path.starts_with("metadata.annotations"))
    })
}

/// Runs until the Pod is gone; the worker ends it when no container runs.
pub async fn keep(context: Arc<Context>, mut updates: watch::Receiver<Option<Arc<Pod>>>, shared: Arc<PodVolumes>) {
    let mut backoff = Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: WRITE_RETRY_CAP });
    let Some(mut pod) = updates.borrow_and_update().clone() else { return };
    // The container that runs found its files as they should be; an agent that starts anew finds the tokens' times in the files. But the
    // Pod may have changed since they were written.
    let mut due = if follows_metadata(&pod) { Some(context.clock.now()) } else { written_due(&context, &pod) };
    let period = follows_objects(&pod).then_some(FILES_PERIOD);
    let soon = |due| earliest(due, period.and_then(|period| context.clock.now().checked_add(period).ok()));
    due = soon(due);
    loop {
        if !wait(&*context.clock, due, &mut updates, &mut pod).await {
            return;
        }
        match refresh(&context, &pod, &shared).await {
            Ok(next) => {
                backoff = Backoff::new(RetryLimits { base: WRITE_RETRY_BASE, cap: WRITE_RETRY_CAP });
                due = soon(next);
            }
            Err(error) => {
                tracing::warn!(uid = pod.metadata.uid.as_deref(), error, "the files of a volume were not renewed; trying again");
                due = context.clock.now().checked_add(backoff.fail()).ok();
            }
        }
    }
}

/// Until it is due, or labels or annotations change; `pod` follows meanwhile. False: it is gone.
async fn wait(clock: &dyn Clock, due: Option<Timestamp>, updates: &mut watch::Receiver<Option<Arc<Pod>>>, pod: &mut Arc<Pod>) -> bool {
    // One for all versions of the Pod: a new one would not know that the clock was set back.
    let mut due = std::pin::pin!(until(clock, due));
    loop {
        tokio::select! {
            biased;
            changed = updates.changed() => {
                let Some(new) = changed.ok().and_then(|()| updates.borrow_and_update().clone()) else { return false };
                let same = new.metadata.labels == pod.metadata.labels && new.metadata.annotations == pod.metadata.annotations;
                *pod = new;
                if !same {
                    return true;
                }
            }
            () = &mut due => return true,
        }
    }
}

/// Resolves when the clock shows this time. A timer stands still while the machine sleeps: with it alone a token would end long before its
/// turn.
async fn until(clock: &dyn Clock, due: Option<Timestamp>) {
    let Some(due) = due else { return std::future::pending().await };
    let begun = clock.now();
    let wait = Duration::try_from(due.duration_since(begun)).unwrap_or_default();
    let shown = async {
        // Tokens from before the clock was set back are refused as not valid yet.
        while clock.now() < due && begun.duration_since(clock.now()) <= CLOCK_SET_BACK {
            tokio::time::sleep(CLOCK_LOOK_PERIOD).await;
        }
    };
    // A clock that is set back makes it no longer.
    let _ = tokio::time::timeout(wait, shown).await;
}

/// Writes every such volume anew where something differs. Out: when the first token is due. One whose source is gone stays as it is, and
/// does not keep the others from it: they may hold tokens.
async fn refresh(context: &Context, pod: &Pod, shared: &Arc<PodVolumes>) -> Result<Option<Timestamp>, String> {
    let mut due = None;
    let mut failure = None;
    for volume in volumes_of(pod) {
        match refresh_one(context, pod, volume, shared).await {
            Ok(next) => due = earliest(due, next),
            Err(error) => failure = Some(error),
        }
    }
    failure.map_or(Ok(due), Err)
}

async fn refresh_one(context: &Context, pod: &Pod, volume: &Volume, shared: &Arc<PodVolumes>) -> Result<Option<Timestamp>, String> {
    let path = context.paths.files(pod.metadata.uid.as_deref().unwrap_or_default()).join(&volume.name);
    let shown = path.clone();
    // A volume that no container mounts is not there.
    if !disk::work(move || shown.is_dir()).await? {
        return Ok(None);
    }
    let mut wanted = Wanted::default();
    wanted.of_volume(volume);
    let begun = context.clock.now();
    let fetched = sources::fetch(context, pod, &wanted).await.map_err(|error| plain(&error))?;
    let from = Origin { pod, facts: &context.facts, sources: &fetched, taken: volumes::Taken::default() };
    let files = volumes::api_files(volume, &from).map_err(|error| error.0)?;
    let group = pod.spec.as_ref().and_then(volumes::group);
    let written = shared.work(move |shared| {
        let gone = shared.lock();
        if *gone { Ok(()) } else { atomic_writer::write(&path, &files, group) }
    });
    written.await?.map_err(|error| format!("{}: {error}", volume.name))?;
    Ok(first_due(&fetched, begun))
}

/// When the first of the tokens that are on disk is due; now, where one cannot be read.
fn written_due(context: &Context, pod: &Pod) -> Option<Timestamp> {
    let mut wanted = Wanted::default();
    volumes_of(pod).for_each(|volume| wanted.of_volume(volume));
    let mut due = None;
    for token in &wanted.tokens {
        let path = context.paths.files(pod.metadata.uid.as_deref().unwrap_or_default()).join(&token.volume);
        // Only of volumes that are mounted. Not handed to another thread: the file is small, and mostly lies in memory.
        let content = path.is_dir().then(|| atomic_writer::read(&path, &token.path).unwrap_or_default());
        if let Some(content) = content {
            let now = context.clock.now();
            due = earliest(due, Some(renewal(&content, now).unwrap_or(now)));
        }
    }
    due
}

fn first_due(fetched: &Sources, begun: Timestamp) -> Option<Timestamp> {
    fetched.tokens.values().filter_map(|token| renewal_since(token, begun)).min()
}

fn earliest(one: Option<Timestamp>, other: Option<Timestamp>) -> Option<Timestamp> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use tokio::time::timeout;

    use super::*;

    /// Shows these seconds.
    struct Shown(AtomicI64);

    impl Clock for Shown {
        fn now(&self) -> Timestamp {
            Timestamp::from_second(self.0.load(Ordering::Relaxed)).unwrap_or_default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_that_is_due_when_the_machine_wakes_up_is_replaced_then() {
        let clock = Shown(AtomicI64::new(1000));
        let at = |second: i64| Timestamp::from_second(second).ok();
        let mut due = Box::pin(until(&clock, at(3885)));
        assert!(timeout(3 * CLOCK_LOOK_PERIOD, &mut due).await.is_err());
        clock.0.store(4000, Ordering::Relaxed);
        assert!(timeout(2 * CLOCK_LOOK_PERIOD, &mut due).await.is_ok());
        assert!(timeout(CLOCK_LOOK_PERIOD, until(&clock, None)).await.is_err());
        let mut due = Box::pin(until(&clock, at(4010)));
        assert!(timeout(Duration::from_secs(5), &mut due).await.is_err());
        clock.0.store(1000, Ordering::Relaxed);
        assert!(timeout(Duration::from_secs(10), &mut due).await.is_ok(), "a clock that was set back holds nothing back");
        let mut due = Box::pin(until(&clock, at(3885)));
        assert!(timeout(CLOCK_LOOK_PERIOD, &mut due).await.is_err());
        clock.0.store(0, Ordering::Relaxed);
        assert!(timeout(2 * CLOCK_LOOK_PERIOD, &mut due).await.is_ok(), "and is a reason to look");
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_status_does_not_hide_that_the_clock_was_set_back() {
        let (clock, mut pod) = (Shown(AtomicI64::new(20_000)), Arc::<Pod>::default());
        let (versions, mut updates) = watch::channel(Some(pod.clone()));
        let mut waiting = Box::pin(wait(&clock, Timestamp::from_second(23_000).ok(), &mut updates, &mut pod));
        assert!(timeout(CLOCK_LOOK_PERIOD / 2, &mut waiting).await.is_err());
        clock.0.store(10_000, Ordering::Relaxed);
        versions.send_modify(|_| {});
        assert_eq!(timeout(CLOCK_LOOK_PERIOD, waiting).await, Ok(true));
    }
}
