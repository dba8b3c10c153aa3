//! Detects blockers that appear only after a workload has started on a temporary server.
//!
//! A blocker ends the run once it has lasted for its timeout with no Pod that could remove it.

use std::{collections::BTreeMap, mem::discriminant, time::Duration};

use piecework_batch_api::extensions::START_DEADLINE_ANNOTATION;
use piecework_client::untyped::{ApiClient, Failure, discovery::Resources};
use piecework_explain::{Blocker, Cause, text::neutralize};
use piecework_images::ImageProblem;
use tokio::time::{Instant, sleep};

use super::{
    observation::{Observation, Owner},
    providers::{can_provide, find_kind},
    template::{Template, has_pods},
};
use crate::{
    document::Document,
    finding::{Finding, format_report},
    limits::{
        BLOCKER_POLL_IDLE_FACTOR, BLOCKER_POLL_INTERVAL, BLOCKER_TIMEOUT,
        CONFIRMED_BLOCKER_TIMEOUT, MAX_RECOVERY_TIME, SERVICE_PROVIDER_TIMEOUT,
    },
    remedy::data::suggest_pull_secret,
};

/// Watches the Jobs, services and bare Pods of a run.
pub struct BlockerMonitor {
    client: ApiClient,
    documents: Vec<Document>,
    namespace: String,
    /// By the UID of the blocked object.
    waits: BTreeMap<String, Wait>,
    finished_pods: i64,
}

/// The history of one blocker.
struct Wait {
    cause: Cause,
    started: Instant,
    /// When a Pod was last seen that could remove the blocker.
    last_hope: Instant,
    is_reported: bool,
}

impl BlockerMonitor {
    /// Creates a monitor. `namespace` is that of the documents which specify none.
    pub fn new(client: &ApiClient, documents: &[Document], namespace: &str) -> Self {
        Self {
            client: client.clone(),
            documents: documents
                .iter()
                .filter(|document| has_pods(&document.object))
                .cloned()
                .collect(),
            namespace: namespace.to_owned(),
            waits: BTreeMap::new(),
            finished_pods: 0,
        }
    }

    /// Resolves with a report when the run cannot finish.
    pub async fn wait(mut self) -> String {
        let mut delay = BLOCKER_POLL_INTERVAL;
        loop {
            sleep(delay).await;
            let start = Instant::now();
            // The run's own watches report a failing server.
            let findings = self.poll().await.unwrap_or_default();
            if !findings.is_empty() {
                return format_report(&self.documents, findings, "the run was stopped");
            }
            delay = (start.elapsed() * BLOCKER_POLL_IDLE_FACTOR)
                .clamp(BLOCKER_POLL_INTERVAL, BLOCKER_TIMEOUT);
        }
    }

    async fn poll(&mut self) -> Result<Vec<Finding>, Failure> {
        let now = Instant::now();
        let observation = Observation::read(&self.client).await?;
        let mut findings = Vec::new();
        let mut waits = BTreeMap::new();
        for (owner, activity) in &observation.activities {
            let Some((uid, blocker)) = &activity.blocked else { continue };
            let Some(document) = self.find_document(owner, blocker) else { continue };
            let mut wait = (self.waits.remove(uid))
                .filter(|wait| discriminant(&wait.cause) == discriminant(&blocker.cause))
                .unwrap_or_else(|| Wait {
                    cause: blocker.cause.clone(),
                    started: now,
                    last_hope: now,
                    is_reported: false,
                });
            if self.may_clear(&observation, owner, blocker, now - wait.started).await? {
                wait.last_hope = now;
                if observation.finished_pods == 0
                    && now - wait.started >= BLOCKER_TIMEOUT
                    && !std::mem::replace(&mut wait.is_reported, true)
                {
                    self.report_wait_for_room(&self.documents[document], blocker);
                }
            } else if now - wait.last_hope >= self.choose_timeout(blocker, &wait) {
                let blocker = suggest_pull_secret(&self.documents[document], blocker.clone());
                findings.push(Finding { document, blocker });
            }
            waits.insert(uid.clone(), wait);
        }
        self.waits = waits;
        self.finished_pods = observation.finished_pods;
        Ok(findings)
    }

    /// Pods can need each other in ways that their manifest does not show.
    fn report_wait_for_room(&self, document: &Document, blocker: &Blocker) {
        if document.origin.has_source()
            && matches!(blocker.cause, Cause::Unschedulable { has_taint: false } | Cause::Quota)
        {
            let note = format!(
                "a Pod waits for others to end ({}); if they need it, press Ctrl-C and lower the \
                 requests",
                blocker.message
            );
            self.client.report(&neutralize(&document.format_message(&blocker.field, &note)));
        }
    }

    fn defines(&self, document: &Document, owner: &Owner) -> bool {
        let is_generated = document.object["metadata"]["name"].is_null();
        document.kind() == owner.kind
            && document.namespace().unwrap_or(&self.namespace) == owner.namespace
            && (owner.name == document.name()
                || (is_generated && owner.name.starts_with(document.name())))
    }

    /// Returns the document of `owner`, unless the user has asked for this wait.
    fn find_document(&self, owner: &Owner, blocker: &Blocker) -> Option<usize> {
        let index = self.documents.iter().position(|document| self.defines(document, owner))?;
        let object = &self.documents[index].object;
        let is_intended = match blocker.cause {
            // Whoever paused the Job during the run can also resume it.
            Cause::Suspended => object["spec"]["suspend"] != true,
            Cause::ZeroParallelism => object["spec"]["parallelism"] != 0,
            Cause::Image if ImageProblem::parse(&blocker.message).is_final() => false,
            _ => {
                self.finished_pods == 0
                    && object["metadata"]["annotations"][START_DEADLINE_ANNOTATION].is_string()
            }
        };
        (!is_intended).then_some(index)
    }

    async fn may_clear(
        &self,
        observation: &Observation,
        owner: &Owner,
        blocker: &Blocker,
        age: Duration,
    ) -> Result<bool, Failure> {
        let needs_room = matches!(blocker.cause, Cause::Unschedulable { .. } | Cause::Quota);
        if needs_room && observation.finished_pods != self.finished_pods {
            return Ok(true);
        }
        for (other, activity) in &observation.activities {
            // A Pod that is itself waiting frees its room later, or else ends the run.
            let holds_room = activity.blocked.as_ref().is_some_and(|(_, held)| {
                matches!(held.cause, Cause::Image | Cause::CannotStart)
                    && self.find_document(other, held).is_some()
            });
            // Running siblings show that the template works, and their results are worth keeping.
            if (needs_room && holds_room) || (activity.is_finite && (needs_room || other == owner))
            {
                return Ok(true);
            }
            if let Some(worker) = &activity.worker
                && (activity.is_finite || age < SERVICE_PROVIDER_TIMEOUT)
                && can_provide(&self.client, worker, blocker, (&owner.namespace, &owner.name))
                    .await?
            {
                return Ok(true);
            }
        }
        // Later Jobs are created even if a service is not ready.
        for document in self.documents.iter().filter(|_| owner.kind != "Job") {
            let namespace = document.namespace().unwrap_or(&self.namespace);
            if document.kind() == "Job"
                && !observation.activities.keys().any(|other| self.defines(document, other))
                && let Some(future) = Template::new(0, 0, &document.object, namespace)
                && age < MAX_RECOVERY_TIME
                && can_provide(&self.client, &future.pod, blocker, (&owner.namespace, &owner.name))
                    .await?
            {
                return Ok(true);
            }
        }
        self.has_appeared(&owner.namespace, &blocker.cause).await
    }

    /// Returns whether an object exists that is still reported as missing until the next retry.
    async fn has_appeared(&self, namespace: &str, cause: &Cause) -> Result<bool, Failure> {
        let Cause::MissingObject { kind, name } = cause else { return Ok(false) };
        let Some(kind) = find_kind(kind) else { return Ok(false) };
        let resources = Resources::discover(&self.client).await?;
        Ok(self
            .client
            .get(&resources.find(&kind.plural)?.object_path(namespace, name))
            .await
            .is_ok())
    }

    fn choose_timeout(&self, blocker: &Blocker, wait: &Wait) -> Duration {
        // With exponential back-off, the next retry is at most as far away as the first failure.
        let retry_delay = (wait.last_hope - wait.started).min(MAX_RECOVERY_TIME);
        match blocker.cause {
            Cause::MissingObject { .. }
            | Cause::Suspended
            | Cause::ZeroParallelism
            | Cause::SchedulingGates => CONFIRMED_BLOCKER_TIMEOUT,
            Cause::Image => match ImageProblem::parse(&blocker.message) {
                ImageProblem::Unavailable => Duration::ZERO,
                ImageProblem::Denied if retry_delay.is_zero() => Duration::ZERO,
                ImageProblem::PullingAgain => Duration::MAX,
                _ => BLOCKER_TIMEOUT + retry_delay,
            },
            // Node pressure that earlier Pods have caused takes minutes to clear.
            Cause::Unschedulable { has_taint: true } if self.finished_pods > 0 => MAX_RECOVERY_TIME,
            Cause::Unschedulable { .. } => BLOCKER_TIMEOUT,
            _ => BLOCKER_TIMEOUT + retry_delay,
        }
    }
}
