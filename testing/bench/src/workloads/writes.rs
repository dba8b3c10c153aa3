//! Durable writes through the API server.
//!
//! In: a fleet without nodes. Out: writes per second and latencies. Never: a write counted before it was acknowledged.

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
    cluster::Fleet,
    report::{Figure, quantile},
};

pub async fn run(fleet: &Fleet, options: &WritesOptions) -> anyhow::Result<Vec<Figure>> {
    let text = "x".repeat(options.bytes);
    let mut writers = Vec::new();
    for _ in 0..options.clients {
        let writer = Writer::new(&fleet.cluster().await?)?;
        // The connection is made before the clock runs.
        writer.create("", "").await.err().context("an object without a name was created")?;
        writers.push(writer);
    }
    let step = usize::try_from(options.clients.max(1)).context("too many clients")?;
    let begun = Instant::now();
    let mut tasks = JoinSet::new();
    for (first, writer) in (0..options.clients).zip(writers) {
        let (total, text) = (options.writes, text.clone());
        tasks.spawn(async move {
            let mut times = Vec::new();
            for number in (first..total).step_by(step) {
                let asked = Instant::now();
                writer.create(&format!("write-{number}"), &text).await?;
                times.push(asked.elapsed().as_secs_f64() * 1000.0);
            }
            anyhow::Ok(times)
        });
    }
    let mut times = Vec::new();
    while let Some(task) = tasks.join_next().await {
        times.extend(task.context("a client")??);
    }
    let seconds = begun.elapsed().as_secs_f64();
    let what = format!("durable writes of {} bytes by {} clients over TLS", options.bytes, options.clients);
    Ok(vec![
        Figure::new(format!("{what}: rate"), f64::from(options.writes) / seconds, "writes/s"),
        Figure::new(format!("{what}: median"), quantile(&mut times, 0.5), "ms"),
        Figure::new(format!("{what}: 99th of a hundred"), quantile(&mut times, 0.99), "ms"),
    ])
}

/// A client that does as little as it can: it shares the machine with the server that it measures.
struct Writer {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    uri: Uri,
}

impl Writer {
    fn new(cluster: &kube::Config) -> anyhow::Result<Self> {
        let uri = format!("{}api/v1/namespaces/default/configmaps", cluster.cluster_url).parse()?;
        Ok(Writer { client: Client::builder(TokioExecutor::new()).build(cluster.rustls_https_connector()?), uri })
    }

    /// Returns when the ConfigMap is durable. `name`, `text`: nothing that JSON escapes.
    async fn create(&self, name: &str, text: &str) -> anyhow::Result<()> {
        let object = format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}"}},"data":{{"data":"{text}"}}}}"#);
        let request = Request::post(self.uri.clone()).header(header::CONTENT_TYPE, "application/json");
        let response = self.client.request(request.body(Full::new(object.into()))?).await?;
        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        if status != StatusCode::CREATED {
            bail!("{status}: {}", String::from_utf8_lossy(&body));
        }
        Ok(())
    }
}
