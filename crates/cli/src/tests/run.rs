//! `run`: outcomes, logs, refusals, interrupts. The test plays controller and node agent.

use super::{Done, House, LONG, long_line};
use crate::commands::run::{Request, run_in};
use crate::limits::{CLEARING_UP_TIMEOUT, INTERRUPT_TIMEOUT};
use crate::watcher::{Change, follow};
use futures::{StreamExt, stream::once};
use serde_json::{Value, json};
use std::{future::pending, pin::pin};

async fn run(house: &House, file: String, interrupted: impl Future<Output = ()>) -> Done {
    let request = Request { file, namespace: "default".into(), is_own_server: false };
    let code = run_in(&house.context, request, once(interrupted)).await;
    Done { code, out: house.out.take(), err: house.err.take() }
}

/// The first Job that appears.
async fn job(house: &House) -> Value {
    let mut changes = pin!(follow(&house.server, "/apis/batch/v1/jobs"));
    loop {
        match changes.next().await.unwrap().unwrap() {
            Change::Listed(jobs) if !jobs.is_empty() => return jobs[0].clone(),
            Change::Changed(job) => return job,
            _ => {}
        }
    }
}

fn ended(code: i64) -> Value {
    let at = "2026-01-01T00:00:00Z";
    json!({"terminated": {"exitCode": code, "reason": if code == 0 { "Completed" } else { "Error" }, "startedAt": at, "finishedAt": at}})
}

#[tokio::test]
async fn a_job_that_completes() {
    let house = House::new().await;
    let controller = async {
        let job = job(&house).await;
        // Somebody else's, with the same labels.
        let mut other = job.clone();
        other["metadata"]["uid"] = json!("other");
        house.make_pod(&other, "foreign").await;
        house.set_pod("foreign", "Succeeded", ended(0)).await;
        house.make_pod(&job, "pi-1").await;
        house.set_pod("pi-1", "Running", json!({"running": {"startedAt": "2026-01-01T00:00:00Z"}})).await;
        house.set_pod("pi-1", "Succeeded", ended(0)).await;
        house.set_job("pi", House::completed()).await;
    };
    let (done, ()) = tokio::join!(run(&house, house.pi(), pending()), controller);
    assert_eq!(done.code, 0, "{done:?}");
    // One Pod: its lines as they are, once.
    assert_eq!(done.out, "first line of pi-1\nquery container=pi&follow=true&attempt=0&whole=true\n");
    assert!(
        done.err.contains("job.batch/pi created\n")
            && done.err.contains("1/1 succeeded")
            && done.err.contains("job.batch/pi complete after"),
        "{}",
        done.err
    );
}

#[tokio::test]
async fn a_job_lives_until_it_is_printed() {
    let house = House::new().await;
    let manifest = include_str!("../../../../examples/pi.yaml").replacen("\nspec:\n", "\nspec:\n  ttlSecondsAfterFinished: 0\n", 1);
    let controller = async {
        assert_eq!(job(&house).await["spec"]["ttlSecondsAfterFinished"], 3600);
        house.set_job("pi", House::completed()).await;
    };
    let (done, ()) = tokio::join!(run(&house, house.manifest("short.yaml", &manifest), pending()), controller);
    assert_eq!((done.code, &job(&house).await["spec"]["ttlSecondsAfterFinished"]), (0, &json!(0)), "{done:?}");
}

#[tokio::test]
async fn a_long_line_stays_whole_for_the_program_that_reads_it() {
    let house = House::new().await;
    let controller = async {
        let job = job(&house).await;
        house.make_pod(&job, LONG).await;
        house.set_pod(LONG, "Succeeded", ended(0)).await;
        house.set_job("pi", House::completed()).await;
    };
    let (done, ()) = tokio::join!(run(&house, house.pi(), pending()), controller);
    assert!(done.code == 0 && done.out == long_line(), "{} lines of {} bytes", done.out.lines().count(), done.out.len());
}

#[tokio::test]
async fn a_job_that_fails_says_why() {
    let house = House::new().await;
    let controller = async {
        let job = job(&house).await;
        house.make_pod(&job, "pi-1").await;
        house.set_pod("pi-1", "Failed", ended(3)).await;
        house.set_job("pi", House::failed()).await;
    };
    let (done, ()) = tokio::join!(run(&house, house.pi(), pending()), controller);
    assert_eq!(done.code, 1, "{done:?}");
    for part in [
        "job.batch/pi failed: BackoffLimitExceeded: Job has reached the specified backoff limit\n",
        "pod/pi-1, container pi: exit code 3 (Error); its last lines:\n  first line of pi-1\n",
    ] {
        assert!(done.err.contains(part), "{part}\n{}", done.err);
    }
}

#[tokio::test]
async fn retries_have_names_before_their_lines() {
    let house = House::new().await;
    let controller = async {
        let job = job(&house).await;
        for (name, code) in [("pi-1", 1), ("pi-2", 0)] {
            house.make_pod(&job, name).await;
            house.set_pod(name, if code == 0 { "Succeeded" } else { "Failed" }, ended(code)).await;
        }
        house.set_job("pi", House::completed()).await;
    };
    let (done, ()) = tokio::join!(run(&house, house.pi(), pending()), controller);
    assert_eq!(done.code, 0, "{done:?}");
    assert!(done.out.contains("[pi-2/pi] first line of pi-2\n"), "{}", done.out);
    assert_eq!(done.out.lines().count(), 4, "{}", done.out);
}

#[tokio::test]
async fn an_image_that_cannot_be_had_is_told_once() {
    let house = House::new().await;
    let controller = async {
        let job = job(&house).await;
        house.make_pod(&job, "pi-1").await;
        for reason in ["ErrImagePull", "ImagePullBackOff", "ErrImagePull"] {
            house.set_pod("pi-1", "Pending", json!({"waiting": {"reason": reason, "message": "the registry cannot be reached"}})).await;
        }
        house.server.delete("/apis/batch/v1/namespaces/default/jobs/pi", &json!({"propagationPolicy": "Background"})).await.unwrap();
    };
    let (done, ()) = tokio::join!(run(&house, house.pi(), pending()), controller);
    assert_eq!(done.code, 1, "{done:?}");
    assert_eq!(done.err.matches("cannot start").count(), 1, "{}", done.err);
    assert_eq!(done.err.matches("waiting for an image: ").count(), 1, "{}", done.err);
    assert!(
        done.err.contains(": the registry cannot be reached\n") && done.err.contains("job.batch/pi was deleted before it ended\n"),
        "{}",
        done.err
    );
}

#[tokio::test]
async fn a_suspended_job_says_what_it_waits_for() {
    let house = House::new().await;
    let manifest = include_str!("../../../../examples/pi.yaml").replacen("\nspec:\n", "\nspec:\n  suspend: true\n", 1);
    let controller = async {
        let mut told = String::new();
        while !told.contains("suspended, 0 active") {
            house.err.written().await;
            told += &house.err.take();
        }
        house.server.delete("/apis/batch/v1/namespaces/default/jobs/pi", &json!({"propagationPolicy": "Background"})).await.unwrap();
        told
    };
    let (done, told) = tokio::join!(run(&house, house.manifest("held.yaml", &manifest), pending()), controller);
    let told = told + &done.err;
    assert_eq!((done.code, told.matches("job.batch/pi is suspended: waiting until").count()), (1, 1), "{told}");
}

#[tokio::test]
async fn what_keeps_pods_from_being_created_is_told_once() {
    let house = House::new().await;
    let controller = async {
        let job = job(&house).await;
        for name in ["a", "b"] {
            let about = json!({"kind": "Job", "namespace": "etl", "name": "pi", "uid": job["metadata"]["uid"]});
            let event = json!({"metadata": {"name": name}, "involvedObject": about, "type": "Warning", "reason": "FailedCreate",
                "message": "Error creating: no such account"});
            house.server.post("/api/v1/namespaces/etl/events", &event).await.unwrap();
        }
        let mut told = String::new();
        while !told.contains("no such account") {
            house.err.written().await;
            told += &house.err.take();
        }
        house.server.delete("/apis/batch/v1/namespaces/etl/jobs/pi", &json!({"propagationPolicy": "Background"})).await.unwrap();
        told
    };
    let manifest = include_str!("../../../../examples/pi.yaml").replacen("name: pi\n", "name: pi\n  namespace: etl\n", 1);
    let request = Request { file: house.manifest("etl.yaml", &manifest), namespace: "default".into(), is_own_server: true };
    let (code, told) = tokio::join!(run_in(&house.context, request, futures::stream::pending()), controller);
    let told = told + &house.err.take();
    assert_eq!((code, told.matches("job.batch/pi cannot create a Pod yet: Error creating: no such account\n").count()), (1, 1), "{told}");
}

#[tokio::test]
async fn refusals_exit_with_2_and_leave_no_job() {
    let house = House::new().await;
    let bad = "apiVersion: batch/v1\nkind: Job\nmetadata: {name: bad}\nspec: {parallelism: -1, template: {spec: {restartPolicy: Always, containers: [{name: c, image: i}]}}}\n";
    let good = include_str!("../../../../examples/pi.yaml");
    for (name, text, expected) in [
        (
            "invalid",
            bad.to_string(),
            vec!["Error from server (Invalid)", "\n  spec.parallelism: Invalid value", "\n  spec.template.spec.restartPolicy"],
        ),
        ("the second is invalid", format!("{good}\n---\n{bad}"), vec!["job.batch/pi created", "spec.parallelism"]),
        ("unknown field", good.replace("backoffLimit", "backOffLimit"), vec!["backOffLimit"]),
        ("no Job", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\n".into(), vec!["there is no Job in the manifest but ConfigMap"]),
        ("not YAML", "a: [".into(), vec!["not valid YAML"]),
        ("no such namespace", good.replacen("name: pi\n", "name: pi\n  namespace: none\n", 1), vec!["namespaces \"none\" not found"]),
    ] {
        let path = house.manifest("m.yaml", &text);
        let done = run(&house, path, pending()).await;
        assert_eq!((done.code, done.out.as_str()), (2, ""), "{name}: {done:?}");
        for part in expected {
            assert!(done.err.contains(part), "{name}: {part}\n{}", done.err);
        }
        // No garbage collector runs here, so a withdrawn Job waits for one: release it.
        for job in house.ok("get jobs -o name").await.lines() {
            let deleting = house.ok(&format!("get {} -o jsonpath={{.metadata.deletionTimestamp}}", job.replace(".batch", ""))).await;
            assert!(!deleting.is_empty(), "{name}: {job} was left");
            house
                .server
                .merge_patch("/apis/batch/v1/namespaces/default/jobs/pi", &json!({"metadata": {"finalizers": null}}))
                .await
                .unwrap();
        }
    }
    house.ok(&format!("apply -f {}", house.pi())).await;
    let done = run(&house, house.pi(), pending()).await;
    assert!(done.code == 2 && done.err.contains("already exists; delete it first"), "{done:?}");
    assert_eq!(house.ok("get jobs -o name").await, "job.batch/pi\n", "the Job that was there before stays");
    let done = run(&house, "/nonexistent/pi.yaml".into(), pending()).await;
    assert!(done.code == 2 && done.err.contains("/nonexistent/pi.yaml cannot be read"), "{done:?}");
}

#[tokio::test]
async fn an_interrupt_deletes_the_job_and_waits_for_its_pods() {
    let house = House::new().await;
    let (interrupt, interrupted) = tokio::sync::oneshot::channel::<()>();
    let controller = async {
        let job = job(&house).await;
        house.make_pod(&job, "pi-1").await;
        house.set_pod("pi-1", "Running", json!({"running": {"startedAt": "2026-01-01T00:00:00Z"}})).await;
        interrupt.send(()).unwrap();
        // The deletion arrives; then the garbage collector's and the agent's part.
        let path = "/apis/batch/v1/namespaces/default/jobs";
        let mut changes = pin!(follow(&house.server, path));
        loop {
            let jobs = match changes.next().await.unwrap().unwrap() {
                Change::Listed(jobs) => jobs,
                Change::Changed(job) => vec![job],
                Change::Deleted(_) => panic!("the Job went before its Pod"),
            };
            if jobs.iter().any(|job| job["metadata"]["deletionTimestamp"].is_string()) {
                break;
            }
        }
        house.server.delete("/api/v1/namespaces/default/pods/pi-1", &json!({"gracePeriodSeconds": 0})).await.unwrap();
        house.server.merge_patch(&format!("{path}/pi"), &json!({"metadata": {"finalizers": null}})).await.unwrap();
    };
    let stop = async {
        let _ = interrupted.await;
    };
    let (done, ()) = tokio::join!(run(&house, house.pi(), stop), controller);
    assert_eq!(done.code, 130, "{done:?}");
    assert_eq!(house.ok("get jobs,pods -o name").await, "");
    assert!(done.err.ends_with("interrupted\n"), "{}", done.err);
}

#[tokio::test]
async fn a_second_interrupt_does_not_wait_long_for_a_job_that_stays() {
    let house = House::new().await;
    // No garbage collector runs here.
    let twice = once(job(&house)).map(drop).chain(once(async { tokio::time::pause() }));
    let request = Request { file: house.pi(), namespace: "default".into(), is_own_server: false };
    let begun = tokio::time::Instant::now();
    assert_eq!(run_in(&house.context, request, twice).await, 130);
    // The clock is paused: this tells which of the limits has ended the wait.
    assert!((CLEARING_UP_TIMEOUT..INTERRUPT_TIMEOUT).contains(&begun.elapsed()), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn an_interrupt_does_not_wait_for_the_manifest() {
    let house = House::new().await;
    let pipe = house.directory.path().join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let file = pipe.display().to_string();
    // Opens when somebody reads, writes nothing, and stays open: its end would be that of the manifest.
    let writer = std::thread::spawn(move || std::fs::OpenOptions::new().write(true).open(pipe));
    let done = run(&house, file, tokio::task::yield_now()).await;
    assert_eq!((done.code, done.err.as_str()), (130, "interrupted\n"), "{done:?}");
    writer.join().unwrap().unwrap();
}
