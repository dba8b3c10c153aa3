//! Clients that create, read or watch as fast as they can, and what others notice of it.
//!
//! In: a fleet with nodes. Out: how long one request and one Job of somebody else take meanwhile, how many requests got through and how
//! many were put off, memory, heartbeats. Never: a figure of a run in which a node was lost or an acknowledged object is missing: that is
//! an error.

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

use super::jobs::{job, wait_complete};
use crate::{
    cli::OverloadOptions,
    cluster::Fleet,
    report::{Figure, quantile},
    usage::own_memory_mib,
};

/// Of what the clients create; somebody else works in another one.
const NAMESPACE: &str = "flood";
/// Bytes of each ConfigMap's data.
const BYTES: usize = 1024;
/// ConfigMaps of a large list.
const LISTED: usize = 10_000;
/// Of these, how many are created at the same time.
const PREPARED_AT_ONCE: usize = 32;
/// Between two reads of somebody else.
const READ_INTERVAL: Duration = Duration::from_millis(20);
/// Of a large Job.
const VARIABLES: usize = 10_000;
/// Of a large Pod.
const VOLUMES: usize = 1000;

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum Flood {
    /// New ConfigMaps.
    ConfigMaps,
    /// New Jobs of one Pod, which make work for controllers and nodes.
    Jobs,
    /// The same, suspended, each with 10,000 variables.
    LargeJobs,
    /// All of 10,000 ConfigMaps, without pages.
    Lists,
    /// The same, and nobody reads the answers.
    UnreadLists,
    /// One small object, again and again.
    Reads,
    /// Watches of all Jobs, with a selector.
    Watches,
    /// New Jobs of 500 Pods that no node takes, each with 1,000 volumes.
    LargePods,
}

/// What became of the requests of one client, or of all.
#[derive(Default)]
struct Answers {
    done: usize,
    /// Told to come back later.
    put_off: usize,
}

impl Answers {
    fn count<T>(&mut self, answer: kube::Result<T>) -> kube::Result<()> {
        match answer {
            Ok(_) => self.done += 1,
            // One that does not say when to come back is a fault.
            Err(kube::Error::Api(status))
                if status.code == 429 && status.details.as_ref().is_some_and(|told| told.retry_after_seconds > 0) =>
            {
                self.put_off += 1;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

pub async fn run(fleet: &Fleet, options: &OverloadOptions) -> anyhow::Result<Vec<Figure>> {
    let own = client_of(fleet, "somebody-else", options.http2).await?;
    prepare(own.clone(), options.flood).await?;
    let before = own_memory_mib("VmRSS");
    let end = Instant::now() + Duration::from_secs(options.seconds.into());
    let mut flood = JoinSet::new();
    for number in 0..options.clients {
        let client = client_of(fleet, "flood", options.http2).await?;
        for stream in 0..options.requests {
            let (client, name) = (client.clone(), format!("flood-{number}-{stream}"));
            match options.flood {
                Flood::ConfigMaps => flood.spawn(create(Api::namespaced(client, NAMESPACE), config_map(""), name, end)),
                Flood::Jobs => flood.spawn(create(Api::namespaced(client, NAMESPACE), job("", 1, 1, "NonIndexed")?, name, end)),
                Flood::LargeJobs => flood.spawn(create(Api::namespaced(client, NAMESPACE), large_job()?, name, end)),
                Flood::Lists => flood.spawn(read(client, ConfigMap::url_path(&(), Some(NAMESPACE)), end)),
                Flood::UnreadLists => flood.spawn(list_without_reading(client, end)),
                Flood::Reads => flood.spawn(read(client, format!("{}/{NAMESPACE}", Namespace::url_path(&(), None)), end)),
                Flood::Watches => flood.spawn(watch(client, end)),
                Flood::LargePods => flood.spawn(create(Api::namespaced(client, NAMESPACE), job_of_large_pods()?, name, end)),
            };
        }
    }
    let (looked, worked, silence) = tokio::join!(
        look(Api::all(own.clone()), end),
        work(Api::default_namespaced(own.clone()), end),
        longest_silence(Api::namespaced(own.clone(), "kube-node-lease"), end)
    );
    let (mut done, mut put_off) = (0, 0);
    while let Some(task) = flood.join_next().await {
        let answers = task.context("a client")??;
        (done, put_off) = (done + answers.done, put_off + answers.put_off);
    }
    let peak = own_memory_mib("VmHWM");
    let anonymous = own_memory_mib("RssAnon");
    let (there, asked) = match options.flood {
        Flood::ConfigMaps => (created(Api::<ConfigMap>::namespaced(own, NAMESPACE)).await?, "new ConfigMaps"),
        Flood::Jobs => (created(Api::<Job>::namespaced(own, NAMESPACE)).await?, "new Jobs"),
        Flood::LargeJobs => (created(Api::<Job>::namespaced(own, NAMESPACE)).await?, "large Jobs"),
        Flood::Lists => (done, "large lists"),
        Flood::UnreadLists => (done, "large lists that they do not read"),
        Flood::Reads => (done, "small objects"),
        Flood::Watches => (done, "watches"),
        Flood::LargePods => (created(Api::<Job>::namespaced(own, NAMESPACE)).await?, "Jobs of 500 large Pods"),
    };
    ensure!(there >= done, "{done} objects were acknowledged, {there} are there");
    let OverloadOptions { clients, requests, seconds, servers, .. } = options;
    let (how, limit) = (if options.http2 { " over HTTP/2" } else { "" }, servers.store.store_limit >> 20);
    let what = format!("{clients} clients ask for {requests} {asked} each at once{how}, {seconds} s, store of {limit} MiB");
    let (mut looked, mut worked) = (looked?, worked?);
    Ok(vec![
        Figure::new(format!("{what}: requests carried out"), done as f64 / f64::from(options.seconds), "1/s"),
        Figure::new(format!("{what}: answered with 429"), put_off as f64, ""),
        Figure::new(format!("{what}: somebody else's read, median"), quantile(&mut looked, 0.5), "ms"),
        Figure::new(format!("{what}: somebody else's read, 99th of a hundred"), quantile(&mut looked, 0.99), "ms"),
        Figure::new(format!("{what}: somebody else's Job, median"), quantile(&mut worked, 0.5), "ms"),
        Figure::new(format!("{what}: oldest heartbeat of a node (one is due every 10 s)"), silence?, "s"),
        Figure::new(format!("{what}: peak RSS growth"), peak - before, "MiB"),
        Figure::new(format!("{what}: anonymous memory at the end"), anonymous, "MiB"),
    ])
}

/// All are the same user, as where one kubeconfig is handed around.
async fn client_of(fleet: &Fleet, program: &'static str, http2: bool) -> anyhow::Result<kube::Client> {
    let mut cluster = fleet.cluster().await?;
    cluster.headers.push((USER_AGENT, HeaderValue::from_static(program)));
    // The library would ask again after a 429 by itself, and none would be counted.
    cluster.default_retry = false;
    if !http2 {
        return Ok(kube::Client::try_from(cluster)?);
    }
    // The library speaks only HTTP/1.1 by itself.
    let mut tls = cluster.rustls_client_config()?;
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    let connection = Client::builder(TokioExecutor::new()).http2_only(true).build(HttpsConnector::from((tcp, tls)));
    let service = ServiceBuilder::new().layer(cluster.base_uri_layer()).layer(cluster.extra_headers_layer()?).service(connection);
    Ok(kube::Client::new(service, cluster.default_namespace))
}

fn config_map(name: &str) -> ConfigMap {
    let mut map = ConfigMap { data: Some(BTreeMap::from([("data".to_owned(), "x".repeat(BYTES))])), ..ConfigMap::default() };
    map.metadata.name = Some(name.to_owned());
    map
}

fn large_job() -> anyhow::Result<Job> {
    let mut large = job("", 1, 1, "NonIndexed")?;
    let spec = large.spec.as_mut().context("a Job without a spec")?;
    spec.suspend = Some(true);
    for container in spec.template.spec.iter_mut().flat_map(|pod| &mut pod.containers) {
        container.env = Some((0..VARIABLES).map(|number| EnvVar { name: format!("V{number}"), ..EnvVar::default() }).collect());
    }
    Ok(large)
}

fn job_of_large_pods() -> anyhow::Result<Job> {
    let mut large = job("", 500, 500, "NonIndexed")?;
    let pod = large.spec.as_mut().and_then(|spec| spec.template.spec.as_mut()).context("a Job without a template")?;
    pod.node_selector = Some(BTreeMap::from([("nowhere".to_owned(), String::new())]));
    pod.volumes = Some((0..VOLUMES).map(|number| Volume { name: format!("v{number}"), ..Volume::default() }).collect());
    Ok(large)
}

/// The namespace, and what is to be listed in it.
async fn prepare(client: kube::Client, flood: Flood) -> kube::Result<()> {
    let (mut namespace, new) = (Namespace::default(), PostParams::default());
    namespace.metadata.name = Some(NAMESPACE.to_owned());
    Api::all(client.clone()).create(&new, &namespace).await?;
    let maps = Api::namespaced(client, NAMESPACE);
    let listed = if matches!(flood, Flood::Lists | Flood::UnreadLists) { LISTED } else { 0 };
    let add = async |number| maps.create(&new, &config_map(&format!("listed-{number}"))).await.map(drop);
    stream::iter(0..listed).map(Ok).try_for_each_concurrent(PREPARED_AT_ONCE, add).await
}

async fn create<K>(objects: Api<K>, mut object: K, name: String, end: Instant) -> anyhow::Result<Answers>
where
    K: Resource + Clone + Debug + Serialize + DeserializeOwned,
{
    let mut answers = Answers::default();
    while Instant::now() < end {
        object.meta_mut().name = Some(format!("{name}-{}", answers.done));
        answers.count(objects.create(&PostParams::default(), &object).await)?;
    }
    Ok(answers)
}

/// How many of the clients' objects are there.
async fn created<K: Resource + Clone + Debug + DeserializeOwned>(objects: Api<K>) -> kube::Result<usize> {
    let all = objects.list_metadata(&ListParams::default()).await?;
    Ok(all.items.iter().filter_map(|object| object.metadata.name.as_deref()).filter(|name| name.starts_with("flood-")).count())
}

/// Throws the answers away as they come: the memory that is measured is the server's.
async fn read(client: kube::Client, path: String, end: Instant) -> anyhow::Result<Answers> {
    let mut answers = Answers::default();
    while Instant::now() < end {
        let request = http::Request::get(&path).body(Vec::new())?;
        match client.request_stream(request).await {
            Ok(answer) => {
                futures::io::copy_buf(answer, &mut futures::io::sink()).await?;
                // Those that waited are still answered after the end.
                answers.done += usize::from(Instant::now() < end);
            }
            refused => answers.count(refused)?,
        }
    }
    Ok(answers)
}

async fn list_without_reading(client: kube::Client, end: Instant) -> anyhow::Result<Answers> {
    let (mut answers, mut unread) = (Answers::default(), Vec::new());
    loop {
        let request = http::Request::get(ConfigMap::url_path(&(), Some(NAMESPACE))).body(Vec::new())?;
        match tokio::time::timeout_at(end, client.request_stream(request)).await {
            Err(_) => return Ok(answers),
            // The server has ended a connection that also had such an answer.
            Ok(Err(kube::Error::Service(_) | kube::Error::HyperError(_))) => {}
            Ok(answer) => answers.count(answer.map(|answer| unread.push(answer)))?,
        }
    }
}

/// One watch until the end, which is asked for again while it is refused.
async fn watch(client: kube::Client, end: Instant) -> anyhow::Result<Answers> {
    let mut answers = Answers::default();
    let path = format!("{}?watch=1&labelSelector=never", Job::url_path(&(), None));
    let watching = async {
        loop {
            match client.request_stream(http::Request::get(&path).body(Vec::new())?).await {
                Ok(events) => {
                    answers.done += 1;
                    futures::io::copy_buf(events, &mut futures::io::sink()).await?;
                }
                refused => answers.count(refused)?,
            }
        }
    };
    let ended: Result<anyhow::Result<()>, _> = tokio::time::timeout_at(end, watching).await;
    ended.unwrap_or(Ok(())).map(|()| answers)
}

/// Reads the nodes again and again; all of them have to stay ready. A slow read also counts for those that were due meanwhile, or a
/// quiet end (when a limit refuses the flood) would have nearly all of them.
async fn look(nodes: Api<Node>, end: Instant) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    while Instant::now() < end {
        let begun = Instant::now();
        let all = nodes.list(&ListParams::default()).await?;
        let took = begun.elapsed();
        times.extend(std::iter::repeat_n(took.as_secs_f64() * 1000.0, 1 + took.div_duration_f64(READ_INTERVAL) as usize));
        for node in all.items {
            let conditions = node.status.and_then(|status| status.conditions).unwrap_or_default();
            if conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status != "True") {
                bail!("node {} was lost", node.metadata.name.unwrap_or_default());
            }
        }
        tokio::time::sleep(READ_INTERVAL).await;
    }
    Ok(times)
}

/// The greatest age of a node's Lease, in seconds and to one second.
async fn longest_silence(leases: Api<Lease>, end: Instant) -> anyhow::Result<f64> {
    let mut longest = 0.0_f64;
    while Instant::now() < end {
        let asked = SystemClock.now();
        let renewals = leases.list(&ListParams::default()).await?.into_iter().filter_map(|lease| lease.spec?.renew_time);
        longest = renewals.map(|renewed| asked.duration_since(renewed.0).as_secs_f64()).fold(longest, f64::max);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(longest)
}

/// One Job of one Pod after the other, each to its end.
async fn work(jobs: Api<Job>, end: Instant) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    while Instant::now() < end {
        let begun = Instant::now();
        let created = match jobs.create(&PostParams::default(), &job(&format!("other-{}", times.len()), 1, 1, "NonIndexed")?).await {
            // Under a low limit these Jobs themselves soon count among what has filled the store.
            Err(kube::Error::Api(status)) if status.code == 429 && status.message.ends_with("-limit") => break,
            created => created?,
        };
        wait_complete(&jobs, created).await?;
        times.push(begun.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(times)
}
