//! Tests the finalizer and the retry schedule of webhooks.
#![allow(clippy::unwrap_used)]

use super::*;

const START: Timestamp = Timestamp::UNIX_EPOCH;

fn build_policy() -> WebhookPolicy {
    WebhookPolicy { allowed: vec!["https://ci.example".parse().unwrap()], has_default_key: true }
}

fn build_finished_job() -> Job {
    piecework_codec::from_value(json!({
        "metadata": {
            "annotations": {"piecework.dev/webhook-url": "https://ci.example/done"},
            "finalizers": [WEBHOOK_FINALIZER],
        },
        "status": {"conditions": [{"type": "Complete", "status": "True"}]},
    }))
    .unwrap()
}

#[test]
fn every_response_eventually_releases_the_job() {
    for (code, attempts, seconds) in [(204, 1, 0), (410, 1, 0), (302, 10, 1022), (500, 10, 1022)] {
        let mut job = build_finished_job();
        let mut now = START;
        let mut sent = 0;
        loop {
            match decide(&job, &build_policy(), now).unwrap() {
                WebhookAction::RequeueAt(at) => now = at,
                WebhookAction::Send { .. } if sent < attempts => {
                    sent += 1;
                    let condition = build_condition(&job, &AttemptResult::Response(code), now);
                    let conditions = job.status.as_mut().unwrap().conditions.as_mut().unwrap();
                    conditions.truncate(1);
                    conditions.push(condition);
                }
                action => break assert_eq!(action, WebhookAction::RemoveFinalizer),
            }
        }
        assert_eq!((sent, now.as_second()), (attempts, seconds), "{code}");
        job.metadata.finalizers = None;
        assert_eq!(decide(&job, &build_policy(), now), None);
    }
}

#[test]
fn deletion_waits_only_for_finished_jobs() {
    let mut job = build_finished_job();
    job.metadata.deletion_timestamp = Some(Time(START));
    assert!(matches!(decide(&job, &build_policy(), START), Some(WebhookAction::Send { .. })));
    job.status = None;
    assert_eq!(decide(&job, &build_policy(), START), Some(WebhookAction::RemoveFinalizer));
}

#[test]
fn refuses_disallowed_and_unsigned_webhooks() {
    for policy in [
        WebhookPolicy { allowed: Vec::new(), ..build_policy() },
        WebhookPolicy { has_default_key: false, ..build_policy() },
    ] {
        let action = decide(&build_finished_job(), &policy, START);
        assert!(matches!(action, Some(WebhookAction::Refuse(_))), "{action:?}");
    }
}

#[test]
fn payload_of_a_failure_has_its_causes_but_no_output() {
    let mut group = FailureGroup { attempts: 2, items: 1, indexes: vec![3], ..Default::default() };
    group.example.reason = "Error".into();
    group.example.exit_code = Some(7);
    group.example.message = "private".into();
    group.example.input = Some("private".into());
    group.last_lines = vec!["private".into()];
    let mut job = build_finished_job();
    let groups = vec![group; MAX_FAILURES + 1];
    assert!(!format_payload(&job, &groups).unwrap().contains("failures"));
    job.status.as_mut().unwrap().conditions.as_mut().unwrap()[0].type_ = FAILED.into();
    let text = format_payload(&job, &groups).unwrap();
    let payload: serde_json::Value = serde_json::from_str(&text).unwrap();
    let cause =
        json!({"reason": "Error", "exitCode": 7, "attempts": 2, "items": 1, "indexes": [3]});
    assert_eq!(payload["data"]["failures"], json!(vec![cause; MAX_FAILURES]));
    assert!(!text.contains("private"), "{text}");
}
