//! Invariants of deadlines, TTLs by outcome, OOM retries, webhooks and notices (spec/extensions.md).
//!
//! The workload gives durations in seconds and memory in mebibytes, and keeps the default factor.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use piecework_controllers::webhook::WebhookRequest;
use serde_json::Value;

use super::{
    Audit, Violation, fail_invariant,
    object::{
        as_str, completion_index, controller_uid, find_true_condition, is_deleting, is_finished,
        owner_job_uid, phase, to_string_set,
    },
};
use crate::webhooks::ALLOWED_PREFIX;

/// What the policy invariants remember about one Job.
#[derive(Debug, Clone, Default)]
pub struct PolicyRecord {
    /// The completion index and memory limit of every OOM-killed Pod.
    oom_kills: BTreeSet<(Option<i64>, i64)>,
    /// UIDs of the Pods that were OOM-killed below the cap.
    retried: BTreeSet<String>,
    /// The creation time of every Pod, by name.
    created: BTreeMap<String, i64>,
    has_started: bool,
    /// Whether the Job finished, before any deletion, with an allowed webhook.
    owes_webhook: bool,
    /// Whether the Job has failed with a notice, and was not cancelled.
    may_have_notice: bool,
    /// Whether it was deleted before it failed or in the foreground, which abandons its notice.
    is_notice_abandoned: bool,
    /// The number of Jobs that were created for its notice.
    notices: u32,
}

fn annotation<'a>(job: &'a Value, name: &str) -> &'a Value {
    &job["metadata"]["annotations"][format!("piecework.dev/{name}")]
}

fn parse_amount(value: &Value, unit: &str) -> Option<i64> {
    value.as_str()?.strip_suffix(unit)?.parse().ok()
}

fn parse_seconds(time: &Value) -> Option<i64> {
    time.as_str()?.parse().map(Timestamp::as_second).ok()
}

fn memory_limit(pod: &Value) -> Option<i64> {
    parse_amount(&pod["spec"]["containers"][0]["resources"]["limits"]["memory"], "Mi")
}

/// Returns the TTL of a finished Job in seconds.
pub fn select_ttl(job: &Value) -> Option<i64> {
    let succeeded = find_true_condition(job, "Complete").is_some();
    let name = if succeeded { "ttl-after-success" } else { "ttl-after-failure" };
    parse_amount(annotation(job, name), "s").or(job["spec"]["ttlSecondsAfterFinished"].as_i64())
}

/// Returns whether the Job still has the finalizer of its webhook or notice.
pub fn awaits_webhook(job: &Value) -> bool {
    let finalizers = to_string_set(&job["metadata"]["finalizers"]);
    finalizers.contains("piecework.dev/webhook") || finalizers.contains("piecework.dev/notice")
}

/// Returns whether the Pod was OOM-killed below its Job's cap.
pub fn is_oom_retry(job: &Value, pod: &Value) -> bool {
    let cap = parse_amount(annotation(job, "oom-memory-cap"), "Mi");
    phase(pod) == "Failed"
        && pod["status"]["containerStatuses"][0]["state"]["terminated"]["reason"] == "OOMKilled"
        && memory_limit(pod).zip(cap).is_some_and(|(limit, cap)| limit < cap)
}

impl Audit {
    pub(super) fn check_pod_policies(
        &mut self,
        pod: &Value,
        is_new: bool,
    ) -> Result<(), Violation> {
        let Some(uid) = owner_job_uid(pod) else { return Ok(()) };
        let Some(job) = self.find_job(uid) else { return Ok(()) };
        let is_retry = is_oom_retry(job, pod);
        let initial = memory_limit(&job["spec"]["template"]);
        let cap = parse_amount(annotation(job, "oom-memory-cap"), "Mi");
        let record = &mut self.jobs.entry(uid.to_owned()).or_default().policies;
        let name = as_str(&pod["metadata"]["name"]);
        let index = completion_index(pod);
        let created = parse_seconds(&pod["metadata"]["creationTimestamp"]);
        record.created.extend(created.map(|time| (name.to_owned(), time)));
        record.has_started |= phase(pod) != "Pending";
        let Some((limit, cap)) = memory_limit(pod).zip(cap) else { return Ok(()) };
        if is_retry {
            record.oom_kills.insert((index, limit));
            // A terminating Pod may have been counted from an earlier state.
            if !is_deleting(pod) {
                record.retried.insert(as_str(&pod["metadata"]["uid"]).to_owned());
            }
        }
        let follows_kill = record.oom_kills.iter().any(|(killed_index, killed_limit)| {
            *killed_index == index && limit == cap.min(killed_limit * 2)
        });
        if is_new && Some(limit) != initial && !follows_kill {
            return fail_invariant("memory grows only after an OOM kill, up to the cap", name);
        }
        Ok(())
    }

    pub(super) fn check_job_policies(
        &mut self,
        before: &Value,
        job: &Value,
    ) -> Result<(), Violation> {
        let name = as_str(&job["metadata"]["name"]);
        let uid = as_str(&job["metadata"]["uid"]);
        self.check_notice(before, job)?;
        let record = &mut self.jobs.entry(uid.to_owned()).or_default().policies;
        record.owes_webhook |= is_finished(job)
            && !is_deleting(job)
            && as_str(annotation(job, "webhook-url")).starts_with(ALLOWED_PREFIX);
        let Some(failure) = find_true_condition(job, "FailureTarget") else {
            let failed = to_string_set(&job["status"]["uncountedTerminatedPods"]["failed"]);
            if !failed.is_disjoint(&record.retried) {
                return fail_invariant("an OOM kill below the cap is not counted", name);
            }
            return Ok(());
        };
        if find_true_condition(before, "FailureTarget").is_some() {
            return Ok(());
        }
        let read_timer =
            |kind| parse_seconds(&find_true_condition(job, kind)?["lastTransitionTime"]);
        let (limit, since) = match as_str(&failure["reason"]) {
            "RunDeadlineExceeded" => {
                ("run-deadline", read_timer("piecework.dev/Started").filter(|_| record.has_started))
            }
            "StartDeadlineExceeded" => {
                let mut words = as_str(&failure["message"]).split(' ');
                let created = words.find_map(|word| record.created.get(word).copied());
                ("start-deadline", created.or(read_timer("piecework.dev/PodCreationBlocked")))
            }
            _ => return Ok(()),
        };
        let due =
            since.zip(parse_amount(annotation(job, limit), "s")).map(|(at, limit)| at + limit);
        let failed_at = parse_seconds(&failure["lastTransitionTime"]);
        if due.is_none() || failed_at <= due || job["spec"]["suspend"] == true {
            return fail_invariant("deadlines do not expire early", format!("{name}: {failure}"));
        }
        Ok(())
    }

    fn check_notice(&mut self, before: &Value, job: &Value) -> Result<(), Violation> {
        let name = as_str(&job["metadata"]["name"]);
        let uid = as_str(&job["metadata"]["uid"]);
        let record = &mut self.jobs.entry(uid.to_owned()).or_default().policies;
        record.may_have_notice |= annotation(job, "on-failure").is_string()
            && find_true_condition(job, "Failed").is_some_and(|end| end["reason"] != "Cancelled");
        record.is_notice_abandoned |= self.requested_deletions.contains(name)
            && to_string_set(&job["metadata"]["finalizers"]).contains("foregroundDeletion");
        record.is_notice_abandoned |= is_deleting(job) && !is_finished(job);
        let Some(owner) = controller_uid(job, "Job").filter(|_| before.is_null()) else {
            return Ok(());
        };
        let record = &mut self.jobs.entry(owner.to_owned()).or_default().policies;
        record.notices += 1;
        if !record.may_have_notice || record.notices > 1 {
            return fail_invariant("only a failed Job gets a notice, and only one", name);
        }
        Ok(())
    }

    /// Checks, at quiescence, that no failure has gone without its notice.
    pub(crate) fn check_missing_notices(&self) -> Result<(), Violation> {
        let missing = self.jobs.values().find(|job| {
            let PolicyRecord { may_have_notice, is_notice_abandoned, notices, .. } = job.policies;
            may_have_notice && !is_notice_abandoned && notices == 0
        });
        missing.map_or(Ok(()), |job| fail_invariant("a failed Job gets its notice", &job.name))
    }

    /// Checks, at quiescence, the requests that the webhook receiver saw.
    pub(crate) fn check_webhooks(
        &self,
        requests: &[(WebhookRequest, bool)],
    ) -> Result<(), Violation> {
        let mut first_attempts = BTreeMap::new();
        let mut delivered = BTreeSet::new();
        for (request, accepted) in requests {
            let body: Value = serde_json::from_str(&request.body).unwrap_or_default();
            let uid = as_str(&body["data"]["uid"]);
            if !request.url.as_str().starts_with(ALLOWED_PREFIX) {
                return fail_invariant("webhooks go only to allowed URLs", request.url.as_str());
            }
            if !self.jobs.get(uid).is_some_and(|job| job.finished) {
                return fail_invariant("webhooks report finished Jobs", &request.body);
            }
            let first = first_attempts.entry(uid.to_owned()).or_insert(request);
            if (&first.id, &first.body) != (&request.id, &request.body) {
                return fail_invariant("webhook retries keep their ID and body", &request.body);
            }
            delivered.extend(accepted.then(|| uid.to_owned()));
        }
        let mut owing = self.jobs.iter().filter(|(_, job)| job.policies.owes_webhook);
        match owing.find(|(uid, _)| !delivered.contains(*uid)) {
            Some((_, job)) => fail_invariant("a webhook is delivered at least once", &job.name),
            None => Ok(()),
        }
    }
}
