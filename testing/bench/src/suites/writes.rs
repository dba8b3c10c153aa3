//! Compares durable writes through the API server, into the store alone, and into etcd.
//!
//! All write to the same disk and alternate in every round.

use std::{
    future::Future,
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use http::uri::PathAndQuery;
use piecework_fixture::{etcd, etcd_certificates};
use piecework_store::{
    EmbeddedOptions, EmbeddedStore, Expect, Op, Store, Transaction,
    etcd::proto::{PutRequest, PutResponse},
};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::{report::ReportRow, usage};

const ROUNDS: usize = 5;
const WRITES: usize = 20_000;
const WRITERS: usize = 64;
/// Bytes of each object's data.
const BYTES: usize = 2048;

/// Measures the write rate of each target and returns the rates and their ratios.
pub fn run() -> Vec<ReportRow> {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let row = |name: &str| ReportRow::new(name, "writes/s", Vec::new());
    let mut api_server = row("through our API server, over TLS");
    let mut store = row("into our store alone");
    let mut etcd = row("into etcd, over gRPC without TLS");
    let mut etcd_with_tls = row("into etcd, over gRPC with TLS");
    let mut load = ReportRow::load_average();
    for _ in 0..ROUNDS {
        load.values.push(usage::read_load_average());
        api_server.values.push(measure_api_server());
        store.values.push(runtime.block_on(measure_store()));
        etcd.values.push(runtime.block_on(measure_etcd(false)));
        etcd_with_tls.values.push(runtime.block_on(measure_etcd(true)));
    }
    let rows = [
        api_server.ratio_to(&etcd),
        api_server.ratio_to(&etcd_with_tls),
        store.ratio_to(&etcd),
        api_server,
        store,
        etcd,
        etcd_with_tls,
        load,
    ];
    rows.into()
}

/// Returns a ConfigMap as the API server stores it. It is formatted directly, as in
/// `piecework-bench writes`, because clients share the CPU with the system under test.
fn format_config_map(number: usize) -> Vec<u8> {
    const SERVER_FIELDS: &str = r#""namespace":"default","uid":"00000000-0000-4000-8000-000000000000","creationTimestamp":"2026-01-01T00:00:00Z""#;
    let data = "x".repeat(BYTES);
    format!(
        r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"write-{number}",{SERVER_FIELDS}}},"data":{{"data":"{data}"}}}}"#
    ).into()
}

fn measure_api_server() -> f64 {
    let rows = super::run_workload(&[
        "writes",
        &format!("--writes={WRITES}"),
        &format!("--clients={WRITERS}"),
        &format!("--bytes={BYTES}"),
    ]);
    rows.iter().find(|row| row.unit == "writes/s").unwrap().values[0]
}

async fn measure_store() -> f64 {
    let directory = tempfile::tempdir().unwrap();
    let store =
        EmbeddedStore::open(&directory.path().join("store"), EmbeddedOptions::default()).unwrap();
    let shared_store = Arc::clone(&store);
    let rate = measure_rate(move |number| {
        let store = Arc::clone(&shared_store);
        async move {
            let put = Op::Put {
                key: format!("/core/configmaps/default/write-{number}").into(),
                expect: Expect::Absent,
                value: format_config_map(number).into(),
            };
            store.commit(Transaction { ops: vec![put], relaxed: false }).await.unwrap();
        }
    })
    .await;
    store.close().await.unwrap();
    rate
}

async fn measure_etcd(tls: bool) -> f64 {
    let member = EtcdMember::start(tls);
    // Use as many connections as the API server benchmark.
    let mut channels = Vec::new();
    for _ in 0..WRITERS {
        channels.push(member.connect().await);
    }
    let channels = Arc::new(channels);
    measure_rate(move |number| {
        let channels = Arc::clone(&channels);
        async move {
            let key = format!("/registry/configmaps/default/write-{number}").into_bytes();
            put(
                channels[number % WRITERS].clone(),
                PutRequest { key, value: format_config_map(number).into() },
            )
            .await
            .unwrap();
        }
    })
    .await
}

async fn put(channel: Channel, request: PutRequest) -> Result<(), tonic::Status> {
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
    let codec = tonic_prost::ProstCodec::<PutRequest, PutResponse>::default();
    client
        .unary(
            tonic::Request::new(request),
            PathAndQuery::from_static("/etcdserverpb.KV/Put"),
            codec,
        )
        .await
        .map(drop)
}

/// A private etcd member on the same disk as the embedded store.
struct EtcdMember {
    process: Child,
    endpoint: Endpoint,
    _directory: tempfile::TempDir,
}

impl EtcdMember {
    fn start(tls: bool) -> Self {
        let port = piecework_harness::reserve_port;
        let directory = tempfile::tempdir().unwrap();
        let scheme = if tls { "https" } else { "http" };
        let url = format!("{scheme}://127.0.0.1:{}", port());
        let peer = format!("http://127.0.0.1:{}", port());
        let tls =
            tls.then(|| etcd_certificates::write_certificates(directory.path(), &["127.0.0.1"]).0);
        let arguments = etcd::build_member_arguments(
            "m",
            &directory.path().join("data"),
            &url,
            &peer,
            &format!("m={peer}"),
            tls.as_ref(),
        );
        let mut endpoint = Endpoint::from_shared(url).unwrap();
        if let Some(tls) = tls {
            // The member's certificate is also valid for client authentication.
            let [ca, certificate, key] =
                [tls.ca, tls.certificate, tls.key].map(|file| std::fs::read(file).unwrap());
            let trust = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca));
            endpoint =
                endpoint.tls_config(trust.identity(Identity::from_pem(certificate, key))).unwrap();
        }
        let process = Command::new("etcd")
            .args(arguments)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        EtcdMember {
            process: process.expect("etcd is not installed: run scripts/setup bench-suites"),
            endpoint,
            _directory: directory,
        }
    }

    /// Connects, retrying until a write succeeds.
    async fn connect(&self) -> Channel {
        let start = Instant::now();
        loop {
            if let Ok(channel) = self.endpoint.connect().await
                && put(
                    channel.clone(),
                    PutRequest { key: b"ready".to_vec(), ..PutRequest::default() },
                )
                .await
                .is_ok()
            {
                return channel;
            }
            assert!(start.elapsed() < Duration::from_secs(30), "timed out waiting for etcd");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

impl Drop for EtcdMember {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs `WRITES` writes on `WRITERS` concurrent tasks and returns the writes per second.
async fn measure_rate<F: Future<Output = ()> + Send + 'static>(
    write: impl Fn(usize) -> F + Clone + Send + 'static,
) -> f64 {
    let next = Arc::new(AtomicUsize::new(0));
    let start = Instant::now();
    let writers: Vec<_> = (0..WRITERS)
        .map(|_| {
            let next = Arc::clone(&next);
            let write = write.clone();
            tokio::spawn(async move {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= WRITES {
                        return;
                    }
                    write(number).await;
                }
            })
        })
        .collect();
    for writer in writers {
        writer.await.unwrap();
    }
    WRITES as f64 / start.elapsed().as_secs_f64()
}
