//! Floods the server with requests and measures the effect on a bystander client.
//!
//! Reports the bystander's read and Job latency, the flood's throughput and rejections, memory
//! usage and heartbeat age. The run fails if a node becomes unready or an acknowledged object is
//! missing.

use std::{collections::BTreeMap, fmt::Debug, time::Duration};

use anyhow::{Context, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, header::USER_AGENT};
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use k8s_openapi::api::{
    batch::v1::Job,
    coordination::v1::Lease,
    core::v1::{ConfigMap, EnvVar, Namespace, Node, Volume},
};
use kube::{
    Api, Resource,
    api::{ListParams, PostParams},
    client::ConfigExt,
};
use piecework_client::clock::{Clock, SystemClock};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{task::JoinSet, time::Instant};
use tower::ServiceBuilder;

use super::jobs::{build_job, wait_complete};
use crate::{
    cli::OverloadOptions,
    cluster::BenchCluster,
    report::{Measurement, quantile},
    usage::read_self_memory_mib,
};

/// The namespace of the flood. The bystander uses a different one.
const NAMESPACE: &str = "flood";
/// Bytes of each ConfigMap's data.
const CONFIG_MAP_BYTES: usize = 1024;
/// The number of ConfigMaps in a large list.
const LIST_SIZE: usize = 10_000;
/// The number of concurrent creates while populating that list.
const SETUP_CONCURRENCY: usize = 32;
/// The interval between the bystander's reads.
const READ_INTERVAL: Duration = Duration::from_millis(20);
/// The number of environment variables in a large Job.
const LARGE_JOB_VARIABLES: usize = 10_000;
/// The number of volumes in a large Pod.
const LARGE_POD_VOLUMES: usize = 1000;

/// The kind of request that the flooding clients send.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum Flood {
    /// Create ConfigMaps.
    ConfigMaps,
    /// Create single-Pod Jobs, which also load the controllers and nodes.
    Jobs,
    /// Create suspended Jobs with 10,000 environment variables each.
    LargeJobs,
    /// List 10,000 ConfigMaps without pagination.
    Lists,
    /// List 10,000 ConfigMaps without reading the responses.
    UnreadLists,
    /// Get one small object repeatedly.
    Reads,
    /// Watch all Jobs with a label selector.
    Watches,
    /// Create Jobs of 500 unschedulable Pods with 1,000 volumes each.
    LargePods,
}

/// The outcomes of a flooding client's requests.
#[derive(Default)]
struct ResponseCounts {
    succeeded: usize,
    /// Requests rejected with 429.
    throttled: usize,
}

impl ResponseCounts {
    fn record<T>(&mut self, response: kube::Result<T>) -> kube::Result<()> {
        match response {
            Ok(_) => self.succeeded += 1,
            // A 429 without a retry delay counts as an error.
            Err(kube::Error::Api(status))
                if status.code == 429
                    && status
                        .details
                        .as_ref()
                        .is_some_and(|details| details.retry_after_seconds > 0) =>
            {
                self.throttled += 1;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Runs the flood and the bystander for the configured time.
///
/// # Errors
///
/// Fails if a request fails other than by throttling, a node becomes unready, or an acknowledged
/// object is missing.
pub async fn run(
    bench_cluster: &BenchCluster,
    options: &OverloadOptions,
) -> anyhow::Result<Vec<Measurement>> {
    let bystander = build_client(bench_cluster, "bystander", options.http2).await?;
    prepare(bystander.clone(), options.flood).await?;
    let baseline_rss = read_self_memory_mib("VmRSS");
    let deadline = Instant::now() + Duration::from_secs(options.seconds.into());
    let mut flood = JoinSet::new();
    for number in 0..options.clients {
        let client = build_client(bench_cluster, "flood", options.http2).await?;
        for stream in 0..options.requests {
            let client = client.clone();
            let name = format!("flood-{number}-{stream}");
            match options.flood {
                Flood::ConfigMaps => flood.spawn(create_repeatedly(
                    Api::namespaced(client, NAMESPACE),
                    config_map(""),
                    name,
                    deadline,
                )),
                Flood::Jobs => flood.spawn(create_repeatedly(
                    Api::namespaced(client, NAMESPACE),
                    build_job("", 1, 1, "NonIndexed")?,
                    name,
                    deadline,
                )),
                Flood::LargeJobs => flood.spawn(create_repeatedly(
                    Api::namespaced(client, NAMESPACE),
                    large_job()?,
                    name,
                    deadline,
                )),
                Flood::Lists => flood.spawn(read_repeatedly(
                    client,
                    ConfigMap::url_path(&(), Some(NAMESPACE)),
                    deadline,
                )),
                Flood::UnreadLists => flood.spawn(list_without_reading(client, deadline)),
                Flood::Reads => flood.spawn(read_repeatedly(
                    client,
                    format!("{}/{NAMESPACE}", Namespace::url_path(&(), None)),
                    deadline,
                )),
                Flood::Watches => flood.spawn(watch(client, deadline)),
                Flood::LargePods => flood.spawn(create_repeatedly(
                    Api::namespaced(client, NAMESPACE),
                    job_of_large_pods()?,
                    name,
                    deadline,
                )),
            };
        }
    }
    let (read_latencies, job_latencies, heartbeat_age) = tokio::join!(
        measure_reads(Api::all(bystander.clone()), deadline),
        measure_jobs(Api::default_namespaced(bystander.clone()), deadline),
        measure_max_heartbeat_age(Api::namespaced(bystander.clone(), "kube-node-lease"), deadline)
    );
    let mut succeeded = 0;
    let mut throttled = 0;
    while let Some(task) = flood.join_next().await {
        let counts = task.context("a client task panicked")??;
        succeeded += counts.succeeded;
        throttled += counts.throttled;
    }
    let peak_rss = read_self_memory_mib("VmHWM");
    let anonymous = read_self_memory_mib("RssAnon");
    let (stored, kind) = match options.flood {
        Flood::ConfigMaps => (
            count_created(Api::<ConfigMap>::namespaced(bystander, NAMESPACE)).await?,
            "new ConfigMaps",
        ),
        Flood::Jobs => {
            (count_created(Api::<Job>::namespaced(bystander, NAMESPACE)).await?, "new Jobs")
        }
        Flood::LargeJobs => {
            (count_created(Api::<Job>::namespaced(bystander, NAMESPACE)).await?, "large Jobs")
        }
        Flood::Lists => (succeeded, "large lists"),
        Flood::UnreadLists => (succeeded, "unread large lists"),
        Flood::Reads => (succeeded, "small objects"),
        Flood::Watches => (succeeded, "watches"),
        Flood::LargePods => (
            count_created(Api::<Job>::namespaced(bystander, NAMESPACE)).await?,
            "Jobs of 500 large Pods",
        ),
    };
    ensure!(stored >= succeeded, "{succeeded} objects were acknowledged, but only {stored} exist");
    let OverloadOptions { clients, requests, seconds, servers, .. } = options;
    let protocol = if options.http2 { " over HTTP/2" } else { "" };
    let limit = servers.store.store_limit >> 20;
    let label = format!(
        "{clients} clients x {requests} concurrent requests for {kind}{protocol}, {seconds} s, \
         {limit} MiB store"
    );
    let mut read_latencies = read_latencies?;
    let mut job_latencies = job_latencies?;
    Ok(vec![
        Measurement::new(
            format!("{label}: successful requests"),
            succeeded as f64 / f64::from(options.seconds),
            "1/s",
        ),
        Measurement::new(format!("{label}: rejected with 429"), throttled as f64, ""),
        Measurement::new(
            format!("{label}: bystander read, median"),
            quantile(&mut read_latencies, 0.5),
            "ms",
        ),
        Measurement::new(
            format!("{label}: bystander read, p99"),
            quantile(&mut read_latencies, 0.99),
            "ms",
        ),
        Measurement::new(
            format!("{label}: bystander Job, median"),
            quantile(&mut job_latencies, 0.5),
            "ms",
        ),
        Measurement::new(
            format!("{label}: maximum node heartbeat age (interval 10 s)"),
            heartbeat_age?,
            "s",
        ),
        Measurement::new(format!("{label}: peak RSS growth"), peak_rss - baseline_rss, "MiB"),
        Measurement::new(format!("{label}: anonymous memory at the end"), anonymous, "MiB"),
    ])
}

/// Builds a client. All clients authenticate as the same user, as with a shared kubeconfig.
async fn build_client(
    bench_cluster: &BenchCluster,
    user_agent: &'static str,
    http2: bool,
) -> anyhow::Result<kube::Client> {
    let mut config = bench_cluster.next_config().await?;
    config.headers.push((USER_AGENT, HeaderValue::from_static(user_agent)));
    // kube would retry a 429 itself, so it would not be counted.
    config.default_retry = false;
    if !http2 {
        return Ok(kube::Client::try_from(config)?);
    }
    // kube's default client supports only HTTP/1.1.
    let mut tls = config.rustls_client_config()?;
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    let connection = Client::builder(TokioExecutor::new())
        .http2_only(true)
        .build(HttpsConnector::from((tcp, tls)));
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .layer(config.extra_headers_layer()?)
        .service(connection);
    Ok(kube::Client::new(service, config.default_namespace))
}

fn config_map(name: &str) -> ConfigMap {
    let mut map = ConfigMap {
        data: Some(BTreeMap::from([("data".to_owned(), "x".repeat(CONFIG_MAP_BYTES))])),
        ..ConfigMap::default()
    };
    map.metadata.name = Some(name.to_owned());
    map
}

fn large_job() -> anyhow::Result<Job> {
    let mut large = build_job("", 1, 1, "NonIndexed")?;
    let spec = large.spec.as_mut().context("the Job has no spec")?;
    spec.suspend = Some(true);
    for container in spec.template.spec.iter_mut().flat_map(|pod| &mut pod.containers) {
        container.env = Some(
            (0..LARGE_JOB_VARIABLES)
                .map(|number| EnvVar { name: format!("V{number}"), ..EnvVar::default() })
                .collect(),
        );
    }
    Ok(large)
}

fn job_of_large_pods() -> anyhow::Result<Job> {
    let mut large = build_job("", 500, 500, "NonIndexed")?;
    let pod = large
        .spec
        .as_mut()
        .and_then(|spec| spec.template.spec.as_mut())
        .context("the Job has no Pod template")?;
    pod.node_selector = Some(BTreeMap::from([("nowhere".to_owned(), String::new())]));
    pod.volumes = Some(
        (0..LARGE_POD_VOLUMES)
            .map(|number| Volume { name: format!("v{number}"), ..Volume::default() })
            .collect(),
    );
    Ok(large)
}

/// Creates the namespace and, for list floods, the objects to list.
async fn prepare(client: kube::Client, flood: Flood) -> kube::Result<()> {
    let mut namespace = Namespace::default();
    let params = PostParams::default();
    namespace.metadata.name = Some(NAMESPACE.to_owned());
    Api::all(client.clone()).create(&params, &namespace).await?;
    let maps = Api::namespaced(client, NAMESPACE);
    let listed = if matches!(flood, Flood::Lists | Flood::UnreadLists) { LIST_SIZE } else { 0 };
    let add = async |number| {
        maps.create(&params, &config_map(&format!("listed-{number}"))).await.map(drop)
    };
    stream::iter(0..listed).map(Ok).try_for_each_concurrent(SETUP_CONCURRENCY, add).await
}

async fn create_repeatedly<K>(
    objects: Api<K>,
    mut object: K,
    name: String,
    deadline: Instant,
) -> anyhow::Result<ResponseCounts>
where
    K: Resource + Clone + Debug + Serialize + DeserializeOwned,
{
    let mut counts = ResponseCounts::default();
    while Instant::now() < deadline {
        object.meta_mut().name = Some(format!("{name}-{}", counts.succeeded));
        counts.record(objects.create(&PostParams::default(), &object).await)?;
    }
    Ok(counts)
}

/// Counts the stored objects that the flood created.
async fn count_created<K: Resource + Clone + Debug + DeserializeOwned>(
    objects: Api<K>,
) -> kube::Result<usize> {
    let list = objects.list_metadata(&ListParams::default()).await?;
    Ok(list
        .items
        .iter()
        .filter_map(|object| object.metadata.name.as_deref())
        .filter(|name| name.starts_with("flood-"))
        .count())
}

/// Reads `path` repeatedly, discarding the bodies so that they do not inflate the memory
/// measurement.
async fn read_repeatedly(
    client: kube::Client,
    path: String,
    deadline: Instant,
) -> anyhow::Result<ResponseCounts> {
    let mut counts = ResponseCounts::default();
    while Instant::now() < deadline {
        let request = http::Request::get(&path).body(Vec::new())?;
        match client.request_stream(request).await {
            Ok(response) => {
                futures::io::copy_buf(response, &mut futures::io::sink()).await?;
                // Do not count queued requests that complete after the deadline.
                counts.succeeded += usize::from(Instant::now() < deadline);
            }
            error => counts.record(error)?,
        }
    }
    Ok(counts)
}

async fn list_without_reading(
    client: kube::Client,
    deadline: Instant,
) -> anyhow::Result<ResponseCounts> {
    let mut counts = ResponseCounts::default();
    let mut unread = Vec::new();
    loop {
        let request =
            http::Request::get(ConfigMap::url_path(&(), Some(NAMESPACE))).body(Vec::new())?;
        match tokio::time::timeout_at(deadline, client.request_stream(request)).await {
            Err(_) => return Ok(counts),
            // The server closed the connection because of another unread response.
            Ok(Err(kube::Error::Service(_) | kube::Error::HyperError(_))) => {}
            Ok(response) => counts.record(response.map(|response| unread.push(response)))?,
        }
    }
}

/// Keeps one watch open until the deadline, retrying when throttled.
async fn watch(client: kube::Client, deadline: Instant) -> anyhow::Result<ResponseCounts> {
    let mut counts = ResponseCounts::default();
    let path = format!("{}?watch=1&labelSelector=never", Job::url_path(&(), None));
    let watching = async {
        loop {
            match client.request_stream(http::Request::get(&path).body(Vec::new())?).await {
                Ok(events) => {
                    counts.succeeded += 1;
                    futures::io::copy_buf(events, &mut futures::io::sink()).await?;
                }
                error => counts.record(error)?,
            }
        }
    };
    let result: Result<anyhow::Result<()>, _> = tokio::time::timeout_at(deadline, watching).await;
    result.unwrap_or(Ok(())).map(|()| counts)
}

/// Lists the nodes repeatedly, checks that they stay ready, and returns the latencies.
///
/// To avoid coordinated omission, a slow read is also counted for the reads that were due
/// meanwhile. Otherwise the quiet period after a limit stops the flood would dominate.
async fn measure_reads(nodes: Api<Node>, deadline: Instant) -> anyhow::Result<Vec<f64>> {
    let mut latencies = Vec::new();
    while Instant::now() < deadline {
        let start = Instant::now();
        let node_list = nodes.list(&ListParams::default()).await?;
        let elapsed = start.elapsed();
        latencies.extend(std::iter::repeat_n(
            elapsed.as_secs_f64() * 1000.0,
            1 + elapsed.div_duration_f64(READ_INTERVAL) as usize,
        ));
        for node in node_list.items {
            let conditions = node.status.and_then(|status| status.conditions).unwrap_or_default();
            if conditions
                .iter()
                .any(|condition| condition.type_ == "Ready" && condition.status != "True")
            {
                bail!("node {} is no longer ready", node.metadata.name.unwrap_or_default());
            }
        }
        tokio::time::sleep(READ_INTERVAL).await;
    }
    Ok(latencies)
}

/// Returns the maximum age of any node Lease in seconds, sampled once per second.
async fn measure_max_heartbeat_age(leases: Api<Lease>, deadline: Instant) -> anyhow::Result<f64> {
    let mut longest = 0.0_f64;
    while Instant::now() < deadline {
        let now = SystemClock.now();
        let renewals = leases
            .list(&ListParams::default())
            .await?
            .into_iter()
            .filter_map(|lease| lease.spec?.renew_time);
        longest = renewals
            .map(|renewed| now.duration_since(renewed.0).as_secs_f64())
            .fold(longest, f64::max);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(longest)
}

/// Runs single-Pod Jobs sequentially and returns their latencies.
async fn measure_jobs(jobs: Api<Job>, deadline: Instant) -> anyhow::Result<Vec<f64>> {
    let mut latencies = Vec::new();
    while Instant::now() < deadline {
        let start = Instant::now();
        let created = match jobs
            .create(
                &PostParams::default(),
                &build_job(&format!("other-{}", latencies.len()), 1, 1, "NonIndexed")?,
            )
            .await
        {
            // With a low limit, the bystander's own Jobs soon count as filling the store.
            Err(kube::Error::Api(status))
                if status.code == 429 && status.message.ends_with("-limit") =>
            {
                break;
            }
            created => created?,
        };
        wait_complete(&jobs, created).await?;
        latencies.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(latencies)
}
