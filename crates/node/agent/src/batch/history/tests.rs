//! Tests the reporter against a scripted server.
#![allow(clippy::unwrap_used)]

use std::{fs, sync::Arc, time::Duration};

use hyper::{Method, Request, Response};
use kube::client::Body;
use parking_lot::Mutex;
use piecework_batch_api::history::{Attempt, AttemptEntry, OutputState, Page};
use tempfile::TempDir;
use tokio::time::{Instant, timeout};

use super::{Report, reporter::Reporter, spool::Spool};
use crate::limits::{HISTORY_DISCOVERY_PERIOD, HISTORY_REQUEST_TIMEOUT, HISTORY_RETRY_CAP};

#[derive(Default)]
struct ServerState {
    /// The status codes of reports and of discovery. `None` never responds.
    codes: Option<(u16, u16)>,
    /// The number of further requests that get 503 regardless of `codes`.
    refusals: usize,
    requests: usize,
    accepted: Vec<AttemptEntry>,
}

/// A data directory and a server that records reports.
pub struct Fixture {
    pub directory: TempDir,
    server: Arc<Mutex<ServerState>>,
}

impl Fixture {
    pub fn new() -> Self {
        Fixture { directory: tempfile::tempdir().unwrap(), server: Arc::default() }
    }

    /// Returns the number of requests and the attempts accepted since the last call.
    pub fn take_received(&self) -> (usize, Vec<AttemptEntry>) {
        let mut server = self.server.lock();
        (std::mem::take(&mut server.requests), std::mem::take(&mut server.accepted))
    }

    pub fn respond_with(&self, report: u16, discovery: u16) {
        self.server.lock().codes = Some((report, discovery));
    }

    pub fn open_reporter(&self, free_bytes: u64) -> Reporter {
        let server = Arc::clone(&self.server);
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = Arc::clone(&server);
            async move {
                let is_report = request.method() == Method::POST;
                let is_full = request.uri().path().contains("/namespaces/full/");
                let body = request.into_body().collect_bytes().await.unwrap();
                let codes = server.lock().codes;
                let Some((report, discovery)) = codes else { return std::future::pending().await };
                let mut server = server.lock();
                server.requests += 1;
                if server.refusals > 0 {
                    server.refusals -= 1;
                    return Response::builder().status(503).body(Body::empty());
                }
                if is_full {
                    return Response::builder().status(507).body(Body::empty());
                }
                if is_report && report == 200 {
                    let page: Page<AttemptEntry> = serde_json::from_slice(&body).unwrap();
                    server.accepted.extend(page.items);
                }
                let list = br#"{"resources": [{"name": "jobrecords/attempts"}]}"#.to_vec();
                let code = if is_report { report } else { discovery };
                Response::builder().status(code).body(Body::from(list))
            }
        });
        let spool = self.directory.path().join("spool");
        Reporter::with_spool(
            kube::Client::new(service, "default"),
            Spool::open(spool, move || free_bytes),
        )
    }

    /// Reports an attempt, then removes its log.
    async fn report(&self, reporter: &Reporter) {
        self.report_in("default", reporter).await;
    }

    async fn report_in(&self, namespace: &str, reporter: &Reporter) {
        let log = self.directory.path().join("0.log");
        fs::write(&log, "2026-01-01T00:00:00Z stdout F result\n").unwrap();
        let attempt = Attempt::default();
        let report = Report { namespace: namespace.into(), job_uid: "1".into(), attempt };
        reporter.report(report, log.clone()).await;
        fs::remove_file(log).unwrap();
    }

    fn list_outputs(&self) -> Vec<OutputState> {
        let accepted = &self.server.lock().accepted;
        for entry in accepted {
            assert_eq!(entry.inline_output.is_none(), entry.attempt.output == OutputState::Lost);
        }
        accepted.iter().map(|entry| entry.attempt.output).collect()
    }

    fn count_spool_files(&self) -> usize {
        fs::read_dir(self.directory.path().join("spool")).map_or(0, Iterator::count)
    }
}

#[tokio::test(start_paused = true)]
async fn waits_once_for_a_hung_server_and_retries_later() {
    let fixture = Fixture::new();
    let reporter = fixture.open_reporter(u64::MAX);
    let start = Instant::now();
    fixture.report(&reporter).await;
    fixture.report(&reporter).await;
    assert_eq!(start.elapsed(), HISTORY_REQUEST_TIMEOUT);
    fixture.respond_with(503, 503);
    let mut retries = Box::pin(reporter.retry_spooled());
    timeout(Duration::from_secs(60), &mut retries).await.unwrap_err();
    fixture.respond_with(200, 200);
    timeout(HISTORY_RETRY_CAP, &mut retries).await.unwrap_err();
    fixture.report(&reporter).await;
    assert_eq!(fixture.list_outputs(), [OutputState::Complete; 3]);
}

#[tokio::test(start_paused = true)]
async fn output_without_room_in_the_history_takes_half_of_the_room_on_the_disk() {
    let fixture = Fixture::new();
    fixture.respond_with(200, 200);
    let reporter = fixture.open_reporter(100 << 30);
    assert!(reporter.can_spool(50 << 30));
    fixture.report_in("full", &reporter).await;
    assert!(reporter.can_spool(49 << 30) && !reporter.can_spool(50 << 30));
}

#[tokio::test(start_paused = true)]
async fn spool_survives_a_restart_and_reports_lost_output() {
    let fixture = Fixture::new();
    fixture.respond_with(503, 503);
    // The disk has room for two outputs, and the first is then damaged.
    for free_bytes in [120, 60, 0] {
        fixture.report(&fixture.open_reporter(free_bytes)).await;
    }
    fs::write(fixture.directory.path().join("spool/0.zst"), "short").unwrap();
    fs::write(fixture.directory.path().join("spool/9.zst"), "incomplete entry").unwrap();
    fixture.respond_with(200, 200);
    fixture.open_reporter(120).flush().await;
    let expected = [OutputState::Lost, OutputState::Complete, OutputState::Lost];
    assert_eq!((&fixture.list_outputs()[..], fixture.count_spool_files()), (&expected[..], 0));
}

#[tokio::test(start_paused = true)]
async fn a_spooled_report_outlasts_a_failure_to_read_it() {
    for name in ["spool/0.json", "spool/0.zst"] {
        let fixture = Fixture::new();
        fixture.respond_with(503, 503);
        let reporter = fixture.open_reporter(u64::MAX);
        fixture.report(&reporter).await;
        fixture.respond_with(200, 200);
        let path = fixture.directory.path().join(name);
        let bytes = fs::read(&path).unwrap();
        // A link to itself makes every read fail.
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
        reporter.flush().await;
        assert!(fixture.list_outputs().is_empty());
        fs::remove_file(&path).unwrap();
        fs::write(&path, bytes).unwrap();
        reporter.flush().await;
        assert_eq!(fixture.list_outputs(), [OutputState::Complete]);
    }
}

#[tokio::test(start_paused = true)]
async fn unwritable_spool_loses_only_the_output() {
    let fixture = Fixture::new();
    fs::write(fixture.directory.path().join("spool"), "not a directory").unwrap();
    let reporter = fixture.open_reporter(u64::MAX);
    fixture.report(&reporter).await;
    fixture.respond_with(200, 200);
    reporter.flush().await;
    assert_eq!(fixture.list_outputs(), [OutputState::Lost]);
}

#[tokio::test(start_paused = true)]
async fn server_without_history_is_rarely_asked() {
    let fixture = Fixture::new();
    fixture.respond_with(403, 404);
    let reporter = fixture.open_reporter(u64::MAX);
    for _ in 0..10 {
        fixture.report(&reporter).await;
    }
    assert_eq!((fixture.server.lock().requests, fixture.count_spool_files()), (2, 0));
    fixture.respond_with(200, 200);
    tokio::time::advance(HISTORY_DISCOVERY_PERIOD).await;
    fixture.report(&reporter).await;
    assert_eq!(fixture.list_outputs(), [OutputState::Complete]);
}

#[tokio::test(start_paused = true)]
async fn rejected_report_does_not_affect_others() {
    let fixture = Fixture::new();
    let reporter = fixture.open_reporter(u64::MAX);
    for code in [403, 404, 410, 200] {
        fixture.respond_with(code, 200);
        fixture.report(&reporter).await;
    }
    assert_eq!((fixture.list_outputs().len(), fixture.count_spool_files()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn flush_continues_after_a_refused_report() {
    let fixture = Fixture::new();
    let reporter = fixture.open_reporter(u64::MAX);
    for _ in 0..3 {
        fixture.report(&reporter).await;
    }
    let start = Instant::now();
    reporter.flush().await;
    assert_eq!(start.elapsed(), HISTORY_REQUEST_TIMEOUT);
    fixture.respond_with(200, 200);
    fixture.server.lock().refusals = 1;
    reporter.flush().await;
    assert_eq!((fixture.list_outputs().len(), fixture.count_spool_files()), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn namespace_without_room_neither_fills_nor_blocks_the_spool() {
    let fixture = Fixture::new();
    let reporter = fixture.open_reporter(240);
    fixture.respond_with(200, 200);
    for _ in 0..100 {
        fixture.report_in("full", &reporter).await;
    }
    fixture.server.lock().refusals = 1;
    fixture.report(&reporter).await;
    // This is too short for a second pass.
    timeout(Duration::from_millis(1), reporter.retry_spooled()).await.unwrap_err();
    assert_eq!(fixture.list_outputs(), [OutputState::Complete]);
}
