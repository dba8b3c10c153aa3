//! Clients that create as fast as they can, and what others notice of it.
//!
//! In: a fleet with nodes. Out: how long one request and one Job of somebody else take meanwhile, how many writes got through and how many
//! were put off, memory. Never: a figure of a run in which a node was lost or an acknowledged object is missing: that is an error.

use std::{collections::BTreeMap, fmt::Debug, time::Duration};

use anyhow::{Context, bail, ensure};
use http::{HeaderValue, header::USER_AGENT};
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{ConfigMap, Namespace, Node},
};
use kube::{
    Api, Resource,
    api::{ListParams, PostParams},
    client::ConfigExt,
    core::NamespaceResourceScope,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{task::JoinSet, time::Instant};
use tower::ServiceBuilder;

use super::{
    OverloadOptions,
    fleet::Fleet,
    jobs::{job, wait_complete},
    report::{Figure, resident_mebibytes},
};

/// Of what the clients create; somebody else works in another one.
const NAMESPACE: &str = "flood";
/// Bytes of each ConfigMap's data.
const BYTES: usize = 1024;

pub async fn run(fleet: &Fleet, options: &OverloadOptions) -> anyhow::Result<Vec<Figure>> {
    if options.jobs {
        return flood(fleet, options, job("", 1, 1, "NonIndexed")?).await;
    }
    let data = Some(BTreeMap::from([("data".to_owned(), "x".repeat(BYTES))]));
    flood(fleet, options, ConfigMap { data, ..ConfigMap::default() }).await
}

/// What can be created again and again, under other names.
trait Object: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + Serialize + DeserializeOwned + Send + Sync {}
impl Object for ConfigMap {}
impl Object for Job {}

async fn flood<K: Object + 'static>(fleet: &Fleet, options: &OverloadOptions, object: K) -> anyhow::Result<Vec<Figure>> {
    let own = client_of(fleet, "somebody-else", options.http2).await?;
    let mut namespace = Namespace::default();
    namespace.metadata.name = Some(NAMESPACE.to_owned());
    Api::all(own.clone()).create(&PostParams::default(), &namespace).await?;
    let before = resident_mebibytes("VmRSS");
    let end = Instant::now() + Duration::from_secs(options.seconds.into());
    let mut flood = JoinSet::new();
    for client in 0..options.clients {
        let objects: Api<K> = Api::namespaced(client_of(fleet, "flood", options.http2).await?, NAMESPACE);
        for stream in 0..options.requests {
            flood.spawn(create(objects.clone(), object.clone(), format!("flood-{client}-{stream}"), end));
        }
    }
    let (looked, worked) = tokio::join!(look(Api::all(own.clone()), end), work(Api::default_namespaced(own.clone()), end));
    let (mut created, mut put_off) = (0, 0);
    while let Some(task) = flood.join_next().await {
        let (some, others) = task.context("a client")??;
        (created, put_off) = (created + some, put_off + others);
    }
    let peak = resident_mebibytes("VmHWM");
    let all = Api::<K>::namespaced(own, NAMESPACE).list_metadata(&ListParams::default()).await?;
    let there = all.items.iter().filter(|object| is_flood(object.metadata.name.as_deref())).count();
    ensure!(there >= created, "{created} objects were acknowledged, {there} are there");
    let OverloadOptions { clients, requests, seconds, servers, .. } = options;
    let (how, limit) = (if options.http2 { " over HTTP/2" } else { "" }, servers.store.store_limit >> 20);
    let what = format!("{clients} clients create {requests} {}s each at once{how}, {seconds} s, store of {limit} MiB", K::kind(&()));
    let at = |times: &mut Vec<f64>, share: f64| {
        times.sort_by(f64::total_cmp);
        times.get(((times.len().saturating_sub(1)) as f64 * share) as usize).copied().unwrap_or_default()
    };
    let (mut looked, mut worked) = (looked?, worked?);
    Ok(vec![
        Figure::new(format!("{what}: objects created"), created as f64 / f64::from(options.seconds), "1/s"),
        Figure::new(format!("{what}: answered with 429"), put_off as f64, ""),
        Figure::new(format!("{what}: somebody else's read, median"), at(&mut looked, 0.5), "ms"),
        Figure::new(format!("{what}: somebody else's read, 99th of a hundred"), at(&mut looked, 0.99), "ms"),
        Figure::new(format!("{what}: somebody else's Job, median"), at(&mut worked, 0.5), "ms"),
        Figure::new(format!("{what}: memory more than before, at its peak"), peak - before, "MiB"),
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

fn is_flood(name: Option<&str>) -> bool {
    name.is_some_and(|name| name.starts_with("flood-"))
}

/// Out: how many were created, and how many requests were told to come back later.
async fn create<K: Object>(objects: Api<K>, mut object: K, name: String, end: Instant) -> anyhow::Result<(usize, usize)> {
    let (mut created, mut put_off) = (0, 0);
    while Instant::now() < end {
        object.meta_mut().name = Some(format!("{name}-{created}"));
        match objects.create(&PostParams::default(), &object).await {
            Ok(_) => created += 1,
            Err(kube::Error::Api(status)) if status.code == 429 => put_off += 1,
            Err(error) => return Err(error.into()),
        }
    }
    Ok((created, put_off))
}

/// Reads the nodes again and again; all of them have to stay ready.
async fn look(nodes: Api<Node>, end: Instant) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    while Instant::now() < end {
        let begun = Instant::now();
        let all = nodes.list(&ListParams::default()).await?;
        times.push(begun.elapsed().as_secs_f64() * 1000.0);
        for node in all.items {
            let conditions = node.status.and_then(|status| status.conditions).unwrap_or_default();
            if conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status != "True") {
                bail!("node {} was lost", node.metadata.name.unwrap_or_default());
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(times)
}

/// One Job of one Pod after the other, each to its end.
async fn work(jobs: Api<Job>, end: Instant) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    while Instant::now() < end {
        let begun = Instant::now();
        let created = match jobs.create(&PostParams::default(), &job(&format!("other-{}", times.len()), 1, 1, "NonIndexed")?).await {
            // Under a low limit these Jobs themselves soon count among what has filled the store.
            Err(kube::Error::Api(status)) if status.code == 429 && status.message.contains("--store-limit") => break,
            created => created?,
        };
        wait_complete(&jobs, created.metadata.resource_version.unwrap_or_default(), 1).await?;
        times.push(begun.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(times)
}
