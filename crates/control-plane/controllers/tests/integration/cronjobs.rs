//! CronJob integration tests, which run in real time. Scheduling rules are tested in
//! `piecework-reconcile`.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::{
    batch::v1::{CronJob, Job},
    core::v1::Event,
};
use kube::api::{DeleteParams, PostParams, PropagationPolicy};
use piecework_client::{
    Api,
    patch::{Patch, patch},
};
use piecework_reconcile::ownership::controller;
use serde_json::{Value, json};

use crate::cluster::{
    EXIT_CODE_ANNOTATION, TestCluster, is_finished, wait_for_list, wait_for_object,
};

fn cron_jobs(cluster: &TestCluster) -> Api<CronJob> {
    Api::namespaced(cluster.client.clone(), "default")
}

/// Creates the CronJob `tick`. Its Pods exit with `exit`, or run until they are deleted.
async fn create_cron_job(
    cluster: &TestCluster,
    schedule: &str,
    exit: Option<i32>,
    overrides: Value,
) -> CronJob {
    let annotations =
        exit.map_or(json!({}), |code| json!({EXIT_CODE_ANNOTATION: code.to_string()}));
    let template = json!({
        "metadata": {"annotations": annotations},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "perl"}]},
    });
    let mut spec = json!({
        "schedule": schedule,
        "jobTemplate": {
            "metadata": {"labels": {"made": "by-tick"}},
            "spec": {"backoffLimit": 0, "template": template},
        },
    });
    for (key, value) in overrides.as_object().unwrap() {
        spec[key] = value.clone();
    }
    let object =
        piecework_codec::from_value(json!({"metadata": {"name": "tick"}, "spec": spec})).unwrap();
    cron_jobs(cluster).create(&PostParams::default(), &object).await.unwrap()
}

fn list_active_jobs(cron_job: &CronJob) -> Vec<String> {
    let status = cron_job.status.iter().flat_map(|status| status.active.iter().flatten());
    status.filter_map(|entry| entry.name.clone()).collect()
}

/// Waits for `at_least` creation Events and returns their Job names.
async fn wait_for_created_jobs(cluster: &TestCluster, at_least: usize) -> Vec<String> {
    let events: Api<Event> = Api::namespaced(cluster.client.clone(), "default");
    let names = |events: &BTreeMap<String, Event>| -> Vec<String> {
        let job_names = events
            .values()
            .filter_map(|event| event.message.as_deref()?.strip_prefix("Created job "));
        job_names.map(str::to_owned).collect()
    };
    names(&wait_for_list(&events, |events| names(events).len() >= at_least).await)
}

#[tokio::test]
async fn runs_repeatedly_and_trims_history() {
    let cluster = TestCluster::with_node().await;
    let cron_job =
        create_cron_job(&cluster, "@every 1s", Some(0), json!({"successfulJobsHistoryLimit": 2}))
            .await;
    let names = wait_for_created_jobs(&cluster, 5).await;
    assert_eq!(
        names.iter().collect::<BTreeSet<_>>().len(),
        names.len(),
        "each scheduled time should run once: {names:?}"
    );
    cluster.wait_for_event("SuccessfulDelete").await;
    let paused = patch::<CronJob>(
        &cron_jobs(&cluster),
        "tick",
        "test",
        &Patch::Merge(json!({"spec": {"suspend": true}})),
    )
    .await
    .unwrap();
    assert_eq!(paused.metadata.generation, Some(2));
    let settled = wait_for_list(&cluster.jobs(), |jobs: &BTreeMap<String, Job>| {
        jobs.len() == 2 && jobs.values().all(is_finished)
    })
    .await;
    for job in settled.values() {
        let owner = controller(&job.metadata).unwrap();
        assert_eq!(
            (owner.kind.as_str(), &owner.uid, owner.block_owner_deletion),
            ("CronJob", cron_job.metadata.uid.as_ref().unwrap(), Some(true))
        );
        assert_eq!(job.metadata.labels.as_ref().unwrap()["made"], "by-tick");
    }
    let last = wait_for_object(&cron_jobs(&cluster), "tick", |cron_job| {
        list_active_jobs(cron_job).is_empty()
    })
    .await
    .status
    .unwrap();
    assert!(last.last_schedule_time.is_some() && last.last_successful_time.is_some());
    assert!(cluster.wait_for_event("SawCompletedJob").await.ends_with(", condition: Complete"));
}

#[tokio::test]
async fn trims_failed_job_history() {
    let cluster = TestCluster::with_node().await;
    create_cron_job(&cluster, "@every 1s", Some(1), json!({})).await;
    assert!(cluster.wait_for_event("SuccessfulDelete").await.starts_with("Deleted job tick-"));
    assert!(cluster.wait_for_event("SawCompletedJob").await.ends_with(", condition: Failed"));
}

#[tokio::test]
async fn forbid_waits_and_allow_does_not() {
    let cluster = TestCluster::with_node().await;
    create_cron_job(&cluster, "@every 1s", None, json!({"concurrencyPolicy": "Forbid"})).await;
    assert!(
        cluster
            .wait_for_event("JobAlreadyActive")
            .await
            .starts_with("Not starting job because prior execution is running")
    );
    let jobs =
        wait_for_list(&cluster.jobs(), |jobs: &BTreeMap<String, Job>| !jobs.is_empty()).await;
    assert_eq!(jobs.len(), 1);
    patch::<CronJob>(
        &cron_jobs(&cluster),
        "tick",
        "test",
        &Patch::Merge(json!({"spec": {"concurrencyPolicy": "Allow"}})),
    )
    .await
    .unwrap();
    wait_for_object(&cron_jobs(&cluster), "tick", |cron_job| list_active_jobs(cron_job).len() >= 3)
        .await;
}

#[tokio::test]
async fn replace_deletes_previous_job() {
    let cluster = TestCluster::with_node().await;
    create_cron_job(&cluster, "@every 1s", None, json!({"concurrencyPolicy": "Replace"})).await;
    let first = list_active_jobs(
        &wait_for_object(&cron_jobs(&cluster), "tick", |cron_job| {
            !list_active_jobs(cron_job).is_empty()
        })
        .await,
    );
    let second = list_active_jobs(
        &wait_for_object(&cron_jobs(&cluster), "tick", |cron_job| {
            !list_active_jobs(cron_job).is_empty() && list_active_jobs(cron_job) != first
        })
        .await,
    );
    assert_eq!((first.len(), second.len()), (1, 1));
    wait_for_list(&cluster.jobs(), |jobs: &BTreeMap<String, Job>| !jobs.contains_key(&first[0]))
        .await;
    // The replaced Job's Pods are deleted too.
    cluster
        .wait_for_pods(|pods| {
            !pods
                .iter()
                .any(|pod| controller(&pod.metadata).is_some_and(|owner| owner.name == first[0]))
        })
        .await;
}

#[tokio::test]
async fn manual_job_is_reported_but_not_active() {
    let cluster = TestCluster::with_node().await;
    let cron_job = create_cron_job(&cluster, "0 0 1 1 *", None, json!({})).await;
    let owner = json!({
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "name": "tick",
        "uid": cron_job.metadata.uid,
        "controller": true,
    });
    let mut job = crate::cluster::job("by-hand", None, json!({}));
    job["metadata"]["annotations"] = json!({"cronjob.kubernetes.io/instantiate": "manual"});
    job["metadata"]["ownerReferences"] = json!([owner]);
    let manual_job = cluster.create_job(job).await;
    assert_eq!(controller(&manual_job.metadata).unwrap().uid, cron_job.metadata.uid.unwrap());
    assert_eq!(
        cluster.wait_for_event("UnexpectedJob").await,
        "Saw a job that the controller did not create or forgot: by-hand"
    );
    assert!(list_active_jobs(&cron_jobs(&cluster).get("tick").await.unwrap()).is_empty());
    // The Job is garbage collected with its CronJob.
    cron_jobs(&cluster).delete("tick", &DeleteParams::default()).await.unwrap();
    wait_for_list(&cluster.jobs(), |jobs: &BTreeMap<String, Job>| jobs.is_empty()).await;
    cluster.wait_for_pods(|pods| pods.is_empty()).await;
}

#[tokio::test]
async fn removes_deleted_job_from_active_list() {
    let cluster = TestCluster::with_node().await;
    create_cron_job(&cluster, "@every 1s", None, json!({"concurrencyPolicy": "Forbid"})).await;
    let cron_job = wait_for_object(&cron_jobs(&cluster), "tick", |cron_job| {
        !list_active_jobs(cron_job).is_empty()
    })
    .await;
    let parameters = DeleteParams {
        propagation_policy: Some(PropagationPolicy::Background),
        ..DeleteParams::default()
    };
    cluster.jobs().delete(&list_active_jobs(&cron_job)[0], &parameters).await.unwrap();
    assert_eq!(
        cluster.wait_for_event("MissingJob").await,
        format!("Active job went missing: {}", list_active_jobs(&cron_job)[0])
    );
    wait_for_object(&cron_jobs(&cluster), "tick", |current| {
        !list_active_jobs(current).is_empty()
            && list_active_jobs(current) != list_active_jobs(&cron_job)
    })
    .await;
}

#[tokio::test]
async fn orphaned_job_does_not_block_next_run() {
    let cluster = TestCluster::with_node().await;
    create_cron_job(&cluster, "@every 1s", None, json!({"concurrencyPolicy": "Forbid"})).await;
    let cron_job = wait_for_object(&cron_jobs(&cluster), "tick", |cron_job| {
        !list_active_jobs(cron_job).is_empty()
    })
    .await;
    let orphan_patch = kube::api::Patch::Merge(json!({"metadata": {"ownerReferences": null}}));
    cluster
        .jobs()
        .patch(&list_active_jobs(&cron_job)[0], &Default::default(), &orphan_patch)
        .await
        .unwrap();
    wait_for_object(&cron_jobs(&cluster), "tick", |current| {
        !list_active_jobs(current).is_empty()
            && list_active_jobs(current) != list_active_jobs(&cron_job)
    })
    .await;
}

/// Worked case 18: after downtime, a single Job covers all missed runs.
#[tokio::test]
async fn starts_one_job_for_missed_runs() {
    let mut cluster = TestCluster::with_node().await;
    create_cron_job(&cluster, "*/5 * * * *", Some(0), json!({"suspend": true})).await;
    // Two hours ago, as if the controllers had been down since.
    let two_hours_ago = jiff::Timestamp::from_second(now().as_second() - 7200).unwrap();
    let status = json!({"status": {"lastScheduleTime": two_hours_ago}});
    piecework_client::patch::patch_status::<CronJob>(
        &cron_jobs(&cluster),
        "tick",
        "test",
        &Patch::Merge(status),
    )
    .await
    .unwrap();
    cluster.restart_controllers();
    let before = now();
    let change = json!({"spec": {"suspend": false}});
    patch::<CronJob>(&cron_jobs(&cluster), "tick", "test", &Patch::Merge(change)).await.unwrap();
    cluster.restart_controllers();
    let cron_job = wait_for_object(&cron_jobs(&cluster), "tick", |cron_job| {
        cron_job.status.as_ref().is_some_and(|status| {
            status.last_schedule_time.as_ref().is_some_and(|last| last.0 > two_hours_ago)
        })
    })
    .await;
    let planned = cron_job.status.unwrap().last_schedule_time.unwrap().0;
    assert!(
        planned.as_second() % 300 == 0
            && before.as_second() - planned.as_second() < 300
            && planned <= now()
    );
    // Check the Jobs, because Events can be lost in a controller restart.
    let jobs =
        wait_for_list(&cluster.jobs(), |jobs: &BTreeMap<String, Job>| !jobs.is_empty()).await;
    assert_eq!(
        jobs.into_keys().collect::<Vec<_>>(),
        [format!("tick-{}", planned.as_second() / 60)]
    );
}

#[allow(clippy::disallowed_methods)] // The controllers under test use the system clock.
fn now() -> jiff::Timestamp {
    jiff::Timestamp::now()
}

#[tokio::test]
async fn write_faults_do_not_duplicate_jobs() {
    let cluster = TestCluster::with_faults(3).await;
    create_cron_job(&cluster, "@every 2s", Some(0), json!({"successfulJobsHistoryLimit": 50}))
        .await;
    let jobs = wait_for_list(&cluster.jobs(), |jobs: &BTreeMap<String, Job>| {
        jobs.values().filter(|job| is_finished(job)).count() >= 4
    })
    .await;
    let planned: Vec<&String> =
        jobs.values().map(
            |job| &job.metadata.annotations.as_ref().unwrap()[
                "batch.kubernetes.io/cronjob-scheduled-timestamp"
            ]
        ).collect();
    assert_eq!(planned.iter().collect::<BTreeSet<_>>().len(), planned.len(), "{planned:?}");
}
