//! Measures the throughput and latency of durable writes through the API server.

use anyhow::{Context, bail};
use bytes::Bytes;
use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use kube::client::ConfigExt;
use tokio::{task::JoinSet, time::Instant};

use crate::{
    cli::WritesOptions,
    cluster::BenchCluster,
    report::{Measurement, quantile},
};

/// Creates ConfigMaps from concurrent clients and measures the rate and latency.
pub async fn run(
    bench_cluster: &BenchCluster,
    options: &WritesOptions,
) -> anyhow::Result<Vec<Measurement>> {
    let data = "x".repeat(options.bytes);
    let mut writers = Vec::new();
    for _ in 0..options.clients {
        let writer = Writer::new(&bench_cluster.next_config().await?)?;
        // Establish the connection before timing starts.
        writer.create("", "").await.err().context("an object without a name was created")?;
        writers.push(writer);
    }
    let step = usize::try_from(options.clients.max(1)).context("too many clients")?;
    let start = Instant::now();
    let mut tasks = JoinSet::new();
    for (first, writer) in (0..options.clients).zip(writers) {
        let total = options.writes;
        let data = data.clone();
        tasks.spawn(async move {
            let mut latencies = Vec::new();
            for number in (first..total).step_by(step) {
                let request_start = Instant::now();
                writer.create(&format!("write-{number}"), &data).await?;
                latencies.push(request_start.elapsed().as_secs_f64() * 1000.0);
            }
            anyhow::Ok(latencies)
        });
    }
    let mut latencies = Vec::new();
    while let Some(task) = tasks.join_next().await {
        latencies.extend(task.context("a client task panicked")??);
    }
    let seconds = start.elapsed().as_secs_f64();
    let label = format!(
        "durable writes of {} bytes by {} clients over TLS",
        options.bytes, options.clients
    );
    Ok(vec![
        Measurement::new(format!("{label}: rate"), f64::from(options.writes) / seconds, "writes/s"),
        Measurement::new(format!("{label}: median"), quantile(&mut latencies, 0.5), "ms"),
        Measurement::new(format!("{label}: p99"), quantile(&mut latencies, 0.99), "ms"),
    ])
}

/// A minimal client, because it shares the CPU with the server under test.
struct Writer {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    uri: Uri,
}

impl Writer {
    fn new(config: &kube::Config) -> anyhow::Result<Self> {
        let uri = format!("{}api/v1/namespaces/default/configmaps", config.cluster_url).parse()?;
        Ok(Writer {
            client: Client::builder(TokioExecutor::new()).build(config.rustls_https_connector()?),
            uri,
        })
    }

    /// Creates a ConfigMap and waits until it is durable. `name` and `data` must not need JSON
    /// escaping.
    async fn create(&self, name: &str, data: &str) -> anyhow::Result<()> {
        let object = format!(
            r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}"}},"data":{{"data":"{data}"}}}}"#
        );
        let request =
            Request::post(self.uri.clone()).header(header::CONTENT_TYPE, "application/json");
        let response = self.client.request(request.body(Full::new(object.into()))?).await?;
        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        if status != StatusCode::CREATED {
            bail!("{status}: {}", String::from_utf8_lossy(&body));
        }
        Ok(())
    }
}
