//! Graceful node shutdown (docs/operations/failures.md, "Host shutdown and reboot").
//!
//! Once [`HostShutdown::begin`] is called, the Node reports NotReady, no container starts, and each
//! Pod worker terminates its containers and syncs their exits to the Pod's record.
//! [`stop_remaining`] covers the Pods that have no worker.

use std::{path::Path, time::Duration};

use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use jiff::{SignedDuration, Timestamp};
use piecework_runtime::{ContainerState, ContainerStatus, Error, Runtime};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::{
    Images,
    host::paths::Paths,
    images::stop_signal,
    pod::{attempt::AttemptState, observed::Observation, record::PodRecord, recovery::recover},
    records,
};

/// The longest shutdown grace period; keeps the deadline from overflowing.
const MAX_SHUTDOWN_GRACE: Duration = Duration::from_secs(24 * 3600);

/// Announces that the host is shutting down. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct HostShutdown(watch::Sender<Option<Instant>>);

impl HostShutdown {
    /// Gives containers at most `grace` to exit. Call it before asking the agent to stop.
    pub fn begin(&self, grace: Duration) {
        tracing::info!(?grace, "the node is shutting down; terminating Pods");
        self.0.send_replace(Some(Instant::now() + grace.min(MAX_SHUTDOWN_GRACE)));
    }

    /// When the remaining containers are killed, or `None` if no shutdown has begun.
    pub fn deadline(&self) -> Option<Instant> {
        *self.0.borrow()
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.deadline().is_some()
    }

    /// Waits for the shutdown to begin and returns its deadline.
    pub(crate) async fn wait(&self) -> Instant {
        let mut changes = self.0.subscribe();
        loop {
            if let Some(deadline) = self.deadline() {
                return deadline;
            }
            // Cannot fail: `self` holds the sender.
            let _ = changes.changed().await;
        }
    }
}

/// Stops the containers that still run after the agent has stopped, and records every exit.
///
/// An agent that has not reached the API server since it started has no Pod specs, so these
/// containers all get their image's stop signal at once, and SIGKILL at `deadline`.
///
/// # Errors
///
/// Fails if the runtime cannot list its sandboxes. Failures to stop individual containers are only
/// logged.
pub async fn stop_remaining(
    runtime: &dyn Runtime,
    images: &Images,
    data_dir: &Path,
    deadline: Instant,
    now: Timestamp,
) -> Result<(), Error> {
    let paths = &Paths::new(data_dir.to_owned());
    let saved = &records::load_all(paths.records()).await;
    let pods = runtime.list().await?.into_iter().map(|sandbox| async move {
        let record = saved.get(&sandbox.id).cloned().unwrap_or_default();
        let mut observed = recover(None, Some(&sandbox), &record, now);
        observed.apply(Observation::HostShutdown { grace: SignedDuration::ZERO });
        if PodRecord::from_observed(&observed) != record {
            records::save(paths, &sandbox.id, &PodRecord::from_observed(&observed)).await;
        }
        let running = sandbox
            .containers
            .into_values()
            .filter(|container| matches!(container.state, ContainerState::Running { .. }));
        let mut exits: FuturesUnordered<_> =
            running.map(|container| stop_container(runtime, images, container, deadline)).collect();
        while let Some(exit) = exits.next().await {
            match exit {
                Ok(exit) => {
                    observed.apply(exit);
                    records::save(paths, &sandbox.id, &PodRecord::from_observed(&observed)).await;
                }
                Err(error) => tracing::warn!(
                    uid = sandbox.id,
                    %error,
                    "cannot stop a container for the host shutdown"
                ),
            }
        }
    });
    join_all(pods).await;
    Ok(())
}

async fn stop_container(
    runtime: &dyn Runtime,
    images: &Images,
    container: ContainerStatus,
    deadline: Instant,
) -> Result<Observation, Error> {
    let ContainerStatus { id, name, attempt, image, image_id, .. } = container;
    runtime
        .signal_container(&id, stop_signal::resolve(images, None, Some(&image_id)).await)
        .await?;
    if timeout_at(deadline, runtime.wait_container(&id)).await.is_err() {
        runtime.signal_container(&id, stop_signal::SIGKILL).await?;
    }
    let state = AttemptState::Exited(runtime.wait_container(&id).await?);
    Ok(Observation::State { container: name, attempt, id, image, image_id, state })
}
