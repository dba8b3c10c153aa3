//! Begins what `step` asked for.
//!
//! In: actions. Out: tasks, each marked in `Observed` before it begins; their results come to `take`. What is known at once needs no task.
//! Never: waits.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus};
use piecework_client::clock_jump::CLOCK_LOOK_PERIOD;
use piecework_client::error_log::plain;
use piecework_runtime::Error;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Worker;
use super::completions::{Done, Write};
use super::start::{self, Circumstances, Target};
use super::{api_writes, exit, image_pull, sandbox, volume_refresh};
use crate::context::events;
use crate::images::stop_signal::{self, SIGKILL};
use crate::limits::END_SHOWN_PATIENCE;
use crate::pod::attempt::{AttemptState, Hook};
use crate::pod::forced_restart::ForcedRestart;
use crate::pod::observed::{Observation, Sandbox, Volumes};
use crate::pod::outcome::{self, Stop};
use crate::pod::probe::{Answer, may_fail};
use crate::pod::record::Record;
use crate::pod::spec;
use crate::pod::step::PodAction;
use crate::probes::{hook, prober};
use crate::records;
use crate::resolve::container::container_id;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Signal {
    /// SIGTERM, or the container's or image's own.
    Polite,
    Kill,
}

impl Worker {
    /// Out: `wake`, if the action is to look again at some time.
    pub(super) fn begin(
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
                // Timers stand still while the machine sleeps, and know nothing of a clock that is set.
                *wake = Some(instant + wait.min(CLOCK_LOOK_PERIOD));
            }
            (PodAction::CreateSandbox, Some(pod)) => {
                if pod.spec.as_ref().is_some_and(|pod_spec| !spec::init_containers(pod_spec).is_empty()) && !self.checkpoint() {
                    return;
                }
                self.earlier_address = self.address();
                self.observed.apply(Observation::SandboxCreating);
                let withdrawal = self.withdrawal.clone();
                self.make(async move { sandbox::create(&context, &pod, &withdrawal).await });
            }
            (PodAction::PullImage { container }, Some(pod)) => {
                let Some((specification, _)) = self.described(&pod, &container) else { return };
                self.observed.apply(Observation::ImagePulling { container });
                spawn_unless_ready(
                    async move { image_pull::ensure(&context, &pod, &specification).await },
                    &mut self.pulling,
                    &mut self.at_once,
                );
            }
            (PodAction::StartContainer { container, attempt }, Some(pod)) => {
                let Some((specification, target)) = self.described(&pod, &container) else { return };
                let id = container_id(&uid, &container, attempt);
                self.observed.apply(Observation::Starting { container, attempt, id });
                let (volumes, withdrawal) = (Arc::clone(&self.volumes), self.withdrawal.clone());
                let circumstances = Circumstances { pod_ip: Some(self.address()), target, volumes, withdrawal };
                self.make(async move { start::start(&context, &pod, &specification, attempt, circumstances).await });
            }
            (PodAction::RunPostStart { container, attempt, id }, Some(pod)) => {
                let Some(specification) = spec::find_container(&pod, &container).cloned() else { return };
                self.observed.apply(Observation::PostStart { container: container.clone(), attempt, hook: Hook::Running });
                let address = self.address();
                self.begin_abortable(async move {
                    let hook = hook::post_start(&context, &pod, &specification, &id, &address).await;
                    Observation::PostStart { container, attempt, hook }
                });
            }
            (PodAction::Probe { container, attempt, id, kind }, Some(pod)) => {
                let Some(specification) = spec::find_container(&pod, &container).cloned() else { return };
                let known = self.observed.containers.get(&container).and_then(|known| known.attempts.get(&attempt));
                let may_fail = known.is_none_or(|known| may_fail(&specification, known, kind, now));
                self.observed.apply(Observation::ProbeBegan { container, attempt, kind, at: now });
                let address = self.address();
                self.begin_abortable(async move {
                    let mut probed = prober::probe(&context, &pod, &specification, attempt, &id, kind, &address).await;
                    if let (Observation::Probed { answer: answer @ Answer::Failure, .. }, false) = (&mut probed, may_fail) {
                        *answer = Answer::Unknown;
                    }
                    probed
                });
            }
            (PodAction::BeginStop, pod) => {
                if let Some(pod) = pod.filter(|pod| outcome::stop(pod, &self.observed, now) == Some(Stop::Deadline)) {
                    events::past_deadline(&context, &pod);
                    if pod.spec.as_ref().and_then(|pod_spec| outcome::natural_ending(pod_spec, &self.observed)).is_none() {
                        self.observed.apply(Observation::CutShort);
                    }
                }
                self.observed.apply(Observation::StopBegan { at: now });
            }
            (PodAction::RestartAll, pod) => {
                for container in pod.iter().filter_map(|pod| pod.spec.as_ref()).flat_map(spec::all_containers) {
                    let forced = Observation::RestartForced { container: container.name.clone(), cause: ForcedRestart::AllContainers };
                    self.at_once.push(Done::Observed(forced));
                }
            }
            (PodAction::EndGraceAt(at), _) => self.observed.apply(Observation::GraceEnds { at }),
            (PodAction::BeginTermination { container, attempt, own_grace_seconds, why }, pod) => {
                if let Some(pod) = pod {
                    events::killing(&context, &pod, &container, why);
                }
                self.observed.apply(Observation::TerminationBegan { container, attempt, own_grace_seconds, at: now });
            }
            (PodAction::RunPreStop { container, attempt, id }, Some(pod)) => {
                let Some(specification) = spec::find_container(&pod, &container).cloned() else { return };
                self.observed.apply(Observation::PreStop { container: container.clone(), attempt, hook: Hook::Running });
                let address = self.address();
                self.begin_abortable(async move {
                    let hook = hook::pre_stop(&context, &pod, &specification, &id, &address).await;
                    Observation::PreStop { container, attempt, hook }
                });
            }
            (PodAction::Terminate { container, attempt, id }, _) => self.send_signal(Signal::Polite, container, attempt, id, instant),
            (PodAction::Kill { container, attempt, id }, _) => self.send_signal(Signal::Kill, container, attempt, id, instant),
            (PodAction::RemoveVolumes, _) => {
                self.observed.apply(Observation::Volumes(Volumes::Removing));
                self.make(async move { sandbox::remove_volumes(&context, &uid).await });
            }
            (PodAction::RemoveSandbox, _) => {
                self.observed.apply(Observation::SandboxRemoving);
                let token = self.volumes.end();
                self.make(async move { sandbox::remove(&context, &uid, token).await });
            }
            (PodAction::Discard, _) => {
                // Marked at once: `step` must not ask again while it runs, and `run` waits for what is being made.
                self.observed.apply(Observation::Discarded);
                let logs = self.desired.last_seen().map(|pod| context.paths.pod_logs(pod));
                self.make(async move { sandbox::discard(&context, &uid, logs).await });
            }
            (PodAction::UpdateStatus(status), Some(pod)) => self.write_status(pod, status, instant),
            (PodAction::FinalDelete, Some(pod)) => {
                if !self.delete.is_open(instant) {
                    return;
                }
                self.delete.begin();
                self.waiting.spawn(async move {
                    match api_writes::final_delete(&context, &pod).await {
                        Ok(()) => Done::Observed(Observation::FinalDeleteDone),
                        Err(error) => Done::Failed(Write::Delete, plain(&error)),
                    }
                });
            }
            // The Pod is gone, and with it whatever else was asked for: `step` then asks for the end of its containers and of what is left.
            (_, None) => {}
        }
    }

    /// Records which attempts ran in the current sandbox, so that init containers rerun in its
    /// replacement even if the agent crashes in between. Returns false while the write is pending.
    /// A failed write does not hold up the Pod.
    fn checkpoint(&mut self) -> bool {
        self.observed.apply(Observation::Checkpoint);
        Record::of(&self.observed) == self.saved || self.save.opens_at().is_some()
    }

    /// The container, and whose processes it is to see if not only its own.
    pub(super) fn described(&self, pod: &Pod, name: &str) -> Option<(Container, Option<Target>)> {
        if let Some(container) = spec::find_container(pod, name) {
            return Some((container.clone(), None));
        }
        let (container, target) = spec::ephemeral_containers(pod.spec.as_ref()?).find(|(container, _)| container.name == name)?;
        let target = target.map(|name| Target {
            name: name.to_owned(),
            id: self.observed.containers.get(name).and_then(|known| known.running()).map(|(_, attempt)| attempt.id.clone()),
        });
        Some((container, target))
    }

    /// Begins what must not be cut off half-way when the agent stops.
    fn make(&mut self, work: impl Future<Output = Observation> + Send + 'static) {
        spawn_unless_ready(work, &mut self.making, &mut self.at_once);
    }

    /// Begins what may be cut off when the agent stops.
    fn begin_abortable(&mut self, work: impl Future<Output = Observation> + Send + 'static) {
        spawn_unless_ready(work, &mut self.waiting, &mut self.at_once);
    }

    fn write_status(&mut self, pod: Arc<Pod>, status: Box<PodStatus>, instant: Instant) {
        if !self.status.is_open(instant) {
            return;
        }
        self.status_delay.end();
        self.status.begin();
        let (context, mut updates) = (Arc::clone(&self.context), self.updates.clone());
        self.waiting.spawn(async move {
            let written = api_writes::write_status(&context, &pod, &status).await;
            if written.is_ok() && matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")) {
                let shown = updates.wait_for(|shown| shown.as_deref().is_none_or(spec::has_ended));
                let _ = tokio::time::timeout(END_SHOWN_PATIENCE, shown).await;
            }
            Done::StatusWritten(pod, Box::new((*status, written)))
        });
    }

    /// Where the Pod's containers are reached from this machine.
    fn address(&self) -> String {
        match &self.observed.sandbox {
            Sandbox::Ready { ip, .. } => ip.clone().unwrap_or_else(|| self.observed.host_ip.to_string()),
            // Containers run on while it is confirmed. Their probes must not go to the machine meanwhile.
            _ => self.earlier_address.clone(),
        }
    }

    /// Nothing happens while the signal is under way, or has to wait after a failure.
    fn send_signal(&mut self, signal: Signal, container: String, attempt: u32, id: String, instant: Instant) {
        if self.signal.waits(instant) || !self.signalled.insert((id.clone(), signal)) {
            return;
        }
        let context = Arc::clone(&self.context);
        let specification = self.desired.last_seen().and_then(|pod| spec::find_container(pod, &container)).cloned();
        let kill = signal == Signal::Kill;
        if let Some(pod) = self.desired.last_seen().filter(|_| kill).cloned() {
            let (context, container, id) = (Arc::clone(&context), container.clone(), id.clone());
            self.waiting.spawn(async move {
                exit::after_kill(&context, &pod, &container, &id).await;
                Done::Nothing
            });
        }
        let image =
            self.observed.containers.get(&container).and_then(|known| known.attempts.get(&attempt)).map(|known| known.image.clone());
        self.making.spawn(async move {
            let signal = if kill { SIGKILL } else { stop_signal::polite(&context.images, specification.as_ref(), image.as_deref()).await };
            let at = context.clock.now();
            let sent = match context.runtime.signal_container(&id, signal).await {
                // Whoever waits for it learns how it ended.
                Err(Error::NotFound(_)) => Ok(()),
                other => other,
            };
            match sent {
                Ok(()) if kill => Done::Observed(Observation::KillSent { container, attempt, at }),
                Ok(()) => Done::Observed(Observation::TerminateSent { container, attempt, at }),
                Err(error) => Done::Failed(Write::Signal, error.to_string()),
            }
        });
    }

    /// Keeps on disk what a later agent could not know otherwise. With the sandbox it goes.
    pub(super) fn save(&mut self, instant: Instant) {
        if !self.save.is_open(instant)
            || self.observed.discarded
            || matches!(self.observed.sandbox, Sandbox::Removing { .. } | Sandbox::RemoveFailed { .. } | Sandbox::Removed)
        {
            return;
        }
        let record = Record::of(&self.observed);
        if record == self.saved {
            return;
        }
        self.save.begin();
        let (context, uid) = (Arc::clone(&self.context), self.uid.clone());
        self.making.spawn(async move { Done::Saved(records::save(&context.paths, &uid, &record).await.then_some(record)) });
    }

    /// Every running attempt is waited for, once.
    pub(super) fn follow_running(&mut self, pod: Option<&Arc<Pod>>) {
        // A container may be started again for years.
        let is_live = |id: &String| self.observed.live().any(|(_, _, attempt)| attempt.id == *id);
        self.followed.retain(is_live);
        self.signalled.retain(|(id, _)| is_live(id));
        let running: Vec<(String, u32, String, String, String)> = self
            .observed
            .live()
            .filter(|(_, _, attempt)| attempt.running_since().is_some())
            .filter(|(_, _, attempt)| !self.followed.contains(&attempt.id))
            .map(|(name, number, attempt)| (name.to_owned(), number, attempt.id.clone(), attempt.image.clone(), attempt.image_id.clone()))
            .collect();
        for (container, attempt, id, image, image_id) in running {
            self.followed.insert(id.clone());
            let context = Arc::clone(&self.context);
            let specification = pod.and_then(|pod| self.described(pod, &container)).map(|(container, _)| container);
            let log = pod.map(|pod| context.paths.log(pod, &container, attempt)).unwrap_or_default();
            self.begin_abortable(async move {
                let exit = exit::exit_of(&context, &id, specification.as_ref(), &log).await;
                Observation::State { container, attempt, id, image, image_id, state: AttemptState::Exited(exit) }
            });
        }
    }

    /// Volumes are kept up to date exactly while something can read them.
    pub(super) fn refresh_volumes(&mut self, pod: Option<&Arc<Pod>>) {
        let running = self.observed.live().any(|(_, _, attempt)| attempt.running_since().is_some());
        if !running && !self.refreshing.is_empty() {
            // Ends it, and nobody has to look for that.
            self.refreshing = JoinSet::new();
        }
        if running && self.refreshing.is_empty() && pod.is_some_and(|pod| volume_refresh::needed(pod)) {
            let (context, updates, volumes) = (Arc::clone(&self.context), self.updates.clone(), Arc::clone(&self.volumes));
            self.refreshing.spawn(async move {
                volume_refresh::keep(context, updates, volumes).await;
                Done::Nothing
            });
        }
    }
}

/// What is answered at once, as the question for an image that is there, needs no task.
fn spawn_unless_ready(work: impl Future<Output = Observation> + Send + 'static, tasks: &mut JoinSet<Done>, at_once: &mut Vec<Done>) {
    let mut work = Box::pin(work.map(Done::Observed));
    match work.as_mut().now_or_never() {
        Some(done) => at_once.push(done),
        None => drop(tasks.spawn(work)),
    }
}
