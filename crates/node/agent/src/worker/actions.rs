//! Starts the actions that `step` returns, without blocking.
//!
//! Each action is marked in `ObservedPod` before it starts, and its result goes to
//! `Worker::handle_completion`. Work that completes immediately is not spawned as a task.

use std::{future::Future, sync::Arc, time::Duration};

use futures::{FutureExt, future::OptionFuture};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus};
use piecework_client::{clock_jump::CLOCK_CHECK_INTERVAL, error_log::format_api_error};
use piecework_runtime::Error;
use tokio::{sync::oneshot, task::JoinSet, time::Instant};

use super::{
    Worker, api_writes,
    completions::{Completion, RetriedOperation},
    exit, image_pull, sandbox,
    start::{self, StartParams, TargetContainer},
    volume_refresh,
};
use crate::{
    batch::files::{outbox, spare::SpareDirectory, upload},
    context::events,
    images::stop_signal::{self, SIGKILL},
    limits::TERMINAL_STATUS_WATCH_TIMEOUT,
    pod::{
        action::PodAction,
        attempt::{AttemptState, ForcedRestart, HookState},
        observed::{Observation, SandboxState, VolumeState},
        outcome::{self, StopReason},
        probe::{ProbeResult, should_count_failure},
        record::PodRecord,
        spec,
    },
    probes::{hook, prober},
    records,
    resolve::container::build_container_id,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SignalKind {
    /// SIGTERM, unless the container or image overrides it.
    Stop,
    Kill,
}

impl Worker {
    /// Starts one action. `WakeAt` only sets `wake`.
    pub(super) fn start_action(
        &mut self,
        action: PodAction,
        pod: Option<&Arc<Pod>>,
        now: Timestamp,
        instant: Instant,
        wake: &mut Option<Instant>,
    ) {
        let context = Arc::clone(&self.context);
        let uid = self.uid.clone();
        match (action, pod.cloned()) {
            (PodAction::WakeAt(time), _) => {
                let wait = Duration::try_from(time.duration_since(now)).unwrap_or_default();
                // Cap the wait, because timers pause during suspend and ignore wall clock changes.
                *wake = Some(instant + wait.min(CLOCK_CHECK_INTERVAL));
            }
            (PodAction::CreateSandbox, Some(pod)) => {
                if pod
                    .spec
                    .as_ref()
                    .is_some_and(|pod_spec| !spec::init_containers(pod_spec).is_empty())
                    && !self.checkpoint()
                {
                    return;
                }
                self.previous_address = self.address();
                self.observed.apply(Observation::SandboxCreating);
                let cancellation = self.cancellation.clone();
                self.spawn_critical(
                    async move { sandbox::create(&context, &pod, &cancellation).await },
                );
            }
            (PodAction::PullImage { container }, Some(pod)) => {
                let Some((container_spec, _)) = self.find_container_and_target(&pod, &container)
                else {
                    return;
                };
                let times = self.track_pull(&container);
                let images = Arc::clone(&self.images);
                self.observed.apply(Observation::ImagePulling { container });
                spawn_unless_ready(
                    async move {
                        if spec::has_work_directory(&pod, &container_spec.name) {
                            upload::prefetch(&context, &pod).boxed().await;
                        }
                        image_pull::ensure(&context, &pod, &container_spec, &images, &times).await
                    },
                    &mut self.pulling,
                    &mut self.ready,
                );
            }
            (PodAction::StartContainer { container, attempt }, Some(pod)) => {
                let Some((container_spec, target)) =
                    self.find_container_and_target(&pod, &container)
                else {
                    return;
                };
                let id = build_container_id(&uid, &container, attempt);
                self.observed.apply(Observation::Starting { container, attempt, id });
                let volumes = Arc::clone(&self.volumes);
                let cancellation = self.cancellation.clone();
                let params = StartParams {
                    pod_ip: Some(self.address()),
                    target,
                    images: Arc::clone(&self.images),
                    volumes,
                    cancellation,
                };
                self.spawn_critical(async move {
                    start::start(&context, &pod, &container_spec, attempt, params).await
                });
            }
            (PodAction::RunPostStart { container, attempt, id }, Some(pod)) => {
                let Some(container_spec) = spec::find_container(&pod, &container).cloned() else {
                    return;
                };
                self.observed.apply(Observation::PostStart {
                    container: container.clone(),
                    attempt,
                    hook: HookState::Running,
                });
                let address = self.address();
                self.spawn_abortable(async move {
                    let hook =
                        hook::run_post_start(&context, &pod, &container_spec, &id, &address).await;
                    Observation::PostStart { container, attempt, hook }
                });
            }
            (PodAction::Probe { container, attempt, id, kind }, Some(pod)) => {
                let Some(container_spec) = spec::find_container(&pod, &container).cloned() else {
                    return;
                };
                let state = self
                    .observed
                    .containers
                    .get(&container)
                    .and_then(|state| state.attempts.get(&attempt));
                let counts_failure = state
                    .is_none_or(|state| should_count_failure(&container_spec, state, kind, now));
                self.observed.apply(Observation::ProbeBegan { container, attempt, kind, at: now });
                let address = self.address();
                self.spawn_abortable(async move {
                    let mut probed = prober::run_probe(
                        &context,
                        &pod,
                        &container_spec,
                        attempt,
                        &id,
                        kind,
                        &address,
                    )
                    .await;
                    if let (
                        Observation::Probed { result: result @ ProbeResult::Failure, .. },
                        false,
                    ) = (&mut probed, counts_failure)
                    {
                        *result = ProbeResult::Unknown;
                    }
                    probed
                });
            }
            (PodAction::BeginStop, pod) => {
                if let Some(pod) = pod.filter(|pod| {
                    outcome::find_stop_reason(pod, &self.observed, now)
                        == Some(StopReason::Deadline)
                }) {
                    events::publish_deadline_exceeded(&context, &pod);
                    if pod
                        .spec
                        .as_ref()
                        .and_then(|pod_spec| {
                            outcome::compute_natural_outcome(pod_spec, &self.observed)
                        })
                        .is_none()
                    {
                        self.observed.apply(Observation::DeadlineExceeded);
                    }
                }
                self.observed.apply(Observation::StopBegan { at: now });
            }
            (PodAction::RestartAll, pod) => {
                for container in
                    pod.iter().filter_map(|pod| pod.spec.as_ref()).flat_map(spec::all_containers)
                {
                    let forced = Observation::RestartForced {
                        container: container.name.clone(),
                        cause: ForcedRestart::AllContainers,
                    };
                    self.ready.push(Completion::Observed(forced));
                }
            }
            (PodAction::EndGraceAt(at), _) => self.observed.apply(Observation::GraceEnds { at }),
            (
                PodAction::BeginTermination { container, attempt, own_grace_seconds, reason },
                pod,
            ) => {
                if let Some(pod) = pod {
                    events::publish_killing(&context, &pod, &container, reason);
                }
                self.observed.apply(Observation::TerminationBegan {
                    container,
                    attempt,
                    own_grace_seconds,
                    at: now,
                });
            }
            (PodAction::RunPreStop { container, attempt, id }, Some(pod)) => {
                let Some(container_spec) = spec::find_container(&pod, &container).cloned() else {
                    return;
                };
                self.observed.apply(Observation::PreStop {
                    container: container.clone(),
                    attempt,
                    hook: HookState::Running,
                });
                let address = self.address();
                self.spawn_abortable(async move {
                    let hook =
                        hook::run_pre_stop(&context, &pod, &container_spec, &id, &address).await;
                    Observation::PreStop { container, attempt, hook }
                });
            }
            (PodAction::Terminate { container, attempt, id }, _) => {
                self.send_signal(SignalKind::Stop, container, attempt, id, instant)
            }
            (PodAction::Kill { container, attempt, id }, _) => {
                self.send_signal(SignalKind::Kill, container, attempt, id, instant)
            }
            (PodAction::RemoveVolumes, _) => {
                self.observed.apply(Observation::Volumes(VolumeState::Removing));
                self.spawn_critical(async move { sandbox::remove_volumes(&context, &uid).await });
            }
            (PodAction::RemoveSandbox, _) => {
                self.observed.apply(Observation::SandboxRemoving);
                self.volumes.mark_removed();
                let has_exited = self.observed.live_attempts().next().is_none();
                let spare =
                    has_exited.then(|| SpareDirectory::find(&context.paths, &uid)).flatten();
                let mut has_moved = None;
                if let Some(spare) = spare {
                    let (moved, receiver) = oneshot::channel();
                    let offer = spare.offer(moved, self.is_exiting.subscribe());
                    self.critical.spawn(offer.map(|()| Completion::Nothing));
                    has_moved = Some(receiver);
                }
                self.spawn_critical(async move {
                    OptionFuture::from(has_moved).await;
                    sandbox::remove(&context, &uid).await
                });
            }
            (PodAction::Discard, _) => {
                // Mark it now so that `step` does not repeat it. `run` still waits for the task.
                self.observed.apply(Observation::Discarded);
                let logs = self.desired.last_seen().map(|pod| context.paths.pod_logs(pod));
                self.spawn_critical(async move { sandbox::discard(&context, &uid, logs).await });
            }
            (PodAction::UpdateStatus(status), Some(pod)) => self.write_status(pod, status, instant),
            (PodAction::FinalDelete, Some(pod)) => {
                if !self.delete_gate.is_open(instant) {
                    return;
                }
                self.delete_gate.begin();
                self.abortable.spawn(async move {
                    match api_writes::final_delete(&context, &pod).await {
                        Ok(()) => Completion::Observed(Observation::FinalDeleteDone),
                        Err(error) => {
                            Completion::Failed(RetriedOperation::Delete, format_api_error(&error))
                        }
                    }
                });
            }
            // The remaining actions need the Pod object, which is gone. `step` plans the cleanup
            // instead.
            (_, None) => {}
        }
    }

    /// Records which attempts ran in the current sandbox, so that init containers rerun in its
    /// replacement even if the agent crashes in between. Returns false while the write is pending.
    /// A failed write does not hold up the Pod.
    fn checkpoint(&mut self) -> bool {
        self.observed.apply(Observation::Checkpoint);
        PodRecord::from_observed(&self.observed) == self.saved
            || self.save_gate.opens_at().is_some()
    }

    /// Returns the container's spec and, for an ephemeral container, the target whose PID namespace
    /// it joins.
    pub(super) fn find_container_and_target(
        &self,
        pod: &Pod,
        name: &str,
    ) -> Option<(Container, Option<TargetContainer>)> {
        if let Some(container) = spec::find_container(pod, name) {
            return Some((container.clone(), None));
        }
        let (container, target) = spec::ephemeral_containers(pod.spec.as_ref()?)
            .find(|(container, _)| container.name == name)?;
        let target = target.map(|name| TargetContainer {
            name: name.to_owned(),
            id: self
                .observed
                .containers
                .get(name)
                .and_then(|state| state.running_attempt())
                .map(|(_, attempt)| attempt.id.clone()),
        });
        Some((container, target))
    }

    /// Starts work that must run to completion even if the agent stops.
    fn spawn_critical(&mut self, work: impl Future<Output = Observation> + Send + 'static) {
        spawn_unless_ready(work, &mut self.critical, &mut self.ready);
    }

    /// Starts work that may be aborted when the agent stops.
    fn spawn_abortable(&mut self, work: impl Future<Output = Observation> + Send + 'static) {
        spawn_unless_ready(work, &mut self.abortable, &mut self.ready);
    }

    fn write_status(&mut self, pod: Arc<Pod>, status: Box<PodStatus>, instant: Instant) {
        if !self.status_gate.is_open(instant) {
            return;
        }
        self.status_delay.end();
        self.status_gate.begin();
        let context = Arc::clone(&self.context);
        let mut updates = self.subscribe();
        self.abortable.spawn(async move {
            let written = api_writes::write_status(&context, &pod, &status).await;
            if written.is_ok() && matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")) {
                let watched =
                    updates.wait_for(|watched| watched.as_deref().is_none_or(spec::has_terminated));
                let _ = tokio::time::timeout(TERMINAL_STATUS_WATCH_TIMEOUT, watched).await;
            }
            Completion::StatusWritten(pod, Box::new((*status, written)))
        });
    }

    /// Returns the address at which the host reaches the Pod.
    fn address(&self) -> String {
        match &self.observed.sandbox {
            SandboxState::Ready { ip, .. } => {
                ip.clone().unwrap_or_else(|| self.observed.host_ip.to_string())
            }
            // Containers keep running while the sandbox is verified, and their probes must not go
            // to the host.
            _ => self.previous_address.clone(),
        }
    }

    /// Sends a signal, unless it is already in flight or in backoff.
    fn send_signal(
        &mut self,
        signal: SignalKind,
        container: String,
        attempt: u32,
        id: String,
        instant: Instant,
    ) {
        if self.signal_gate.is_backing_off(instant) || !self.signalled.insert((id.clone(), signal))
        {
            return;
        }
        let context = Arc::clone(&self.context);
        let container_spec =
            self.desired.last_seen().and_then(|pod| spec::find_container(pod, &container)).cloned();
        let requested = self.desired.last_seen().and_then(|pod| stop_signal::find_requested(pod));
        let kill = signal == SignalKind::Kill;
        if let Some(pod) = self.desired.last_seen().filter(|_| kill).cloned() {
            let context = Arc::clone(&context);
            let container = container.clone();
            let id = id.clone();
            self.abortable.spawn(async move {
                exit::warn_if_unkillable(&context, &pod, &container, &id).await;
                Completion::Nothing
            });
        }
        let image = self
            .observed
            .containers
            .get(&container)
            .and_then(|state| state.attempts.get(&attempt))
            .map(|state| state.image_id.clone());
        self.critical.spawn(async move {
            let signal = if kill {
                SIGKILL
            } else if let Some(signal) = requested {
                signal
            } else {
                stop_signal::resolve(&context.images, container_spec.as_ref(), image.as_deref())
                    .await
            };
            let at = context.clock.now();
            let sent = match context.runtime.signal_container(&id, signal).await {
                // The task that waits for the container reports its exit.
                Err(Error::NotFound(_)) => Ok(()),
                other => other,
            };
            match sent {
                Ok(()) if kill => {
                    Completion::Observed(Observation::KillSent { container, attempt, at })
                }
                Ok(()) => {
                    Completion::Observed(Observation::TerminateSent { container, attempt, at })
                }
                Err(error) => Completion::Failed(RetriedOperation::Signal, error.to_string()),
            }
        });
    }

    /// Writes the Pod's record if it changed. The record is removed together with the sandbox.
    pub(super) fn save_record(&mut self, instant: Instant) {
        if !self.save_gate.is_open(instant)
            || self.observed.discarded
            || matches!(
                self.observed.sandbox,
                SandboxState::Removing { .. }
                    | SandboxState::RemoveFailed { .. }
                    | SandboxState::Removed
            )
        {
            return;
        }
        let record = PodRecord::from_observed(&self.observed);
        if record == self.saved {
            return;
        }
        self.save_gate.begin();
        let context = Arc::clone(&self.context);
        let uid = self.uid.clone();
        self.critical.spawn(async move {
            Completion::Saved(records::save(&context.paths, &uid, &record).await.then_some(record))
        });
    }

    /// Ensures that each running attempt has exactly one task waiting for its exit, which
    /// meanwhile stores its collected files.
    pub(super) fn watch_exits(&mut self, pod: Option<&Arc<Pod>>) {
        // Prune finished attempts, since a container may keep restarting for years.
        let is_live =
            |id: &String| self.observed.live_attempts().any(|(_, _, attempt)| attempt.id == *id);
        self.watched_exits.retain(is_live);
        self.signalled.retain(|(id, _)| is_live(id));
        let running: Vec<(String, u32, String, String, String)> = self
            .observed
            .live_attempts()
            .filter(|(_, _, attempt)| attempt.running_since().is_some())
            .filter(|(_, _, attempt)| !self.watched_exits.contains(&attempt.id))
            .map(|(name, number, attempt)| {
                (
                    name.to_owned(),
                    number,
                    attempt.id.clone(),
                    attempt.image.clone(),
                    attempt.image_id.clone(),
                )
            })
            .collect();
        for (container, attempt, id, image, image_id) in running {
            self.watched_exits.insert(id.clone());
            let context = Arc::clone(&self.context);
            let container_spec = pod
                .and_then(|pod| self.find_container_and_target(pod, &container))
                .map(|(container, _)| container);
            let log =
                pod.map(|pod| context.paths.log(pod, &container, attempt)).unwrap_or_default();
            let collecting = pod.filter(|pod| spec::collects_files(pod, &container)).cloned();
            self.spawn_abortable(async move {
                let store_files = match &collecting {
                    Some(pod) => outbox::serve(&context, pod).boxed(),
                    None => std::future::pending::<!>().boxed(),
                };
                let container_spec = container_spec.as_ref();
                let exit = tokio::select! {
                    biased;
                    exit = exit::wait_with_message(&context, &id, container_spec, &log) => exit,
                    never = store_files => never,
                };
                Observation::State {
                    container,
                    attempt,
                    id,
                    image,
                    image_id,
                    state: AttemptState::Exited(exit),
                }
            });
        }
    }

    /// Runs the volume refresh task while any container is running.
    pub(super) fn refresh_volumes(&mut self, pod: Option<&Arc<Pod>>) {
        let running =
            self.observed.live_attempts().any(|(_, _, attempt)| attempt.running_since().is_some());
        if !running && !self.refreshing.is_empty() {
            // Dropping the set aborts the task.
            self.refreshing = JoinSet::new();
        }
        if running
            && self.refreshing.is_empty()
            && pod.is_some_and(|pod| volume_refresh::is_needed(pod))
        {
            let context = Arc::clone(&self.context);
            let updates = self.subscribe();
            let volumes = Arc::clone(&self.volumes);
            self.refreshing.spawn(async move {
                volume_refresh::run(context, updates, volumes).await;
                Completion::Nothing
            });
        }
    }
}

/// Polls `work` once and spawns it only if it is pending. A lookup of a present image, for example,
/// needs no task.
fn spawn_unless_ready(
    work: impl Future<Output = Observation> + Send + 'static,
    tasks: &mut JoinSet<Completion>,
    ready: &mut Vec<Completion>,
) {
    let mut work = Box::pin(work.map(Completion::Observed));
    match work.as_mut().now_or_never() {
        Some(done) => ready.push(done),
        None => drop(tasks.spawn(work)),
    }
}
