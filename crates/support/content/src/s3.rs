//! Connects to S3 and compatible services.

use std::time::Duration;

use object_store::{
    ClientOptions, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey},
    client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService},
};
use piecework_proxy::Proxy;
use piecework_telemetry::format_error_chain;
use tower::BoxError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Also covers sending one part of a blob.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// Builds a client from the `AWS_*` entries of `variables`. Sends no request.
pub(crate) fn connect(
    bucket: &str,
    variables: Vec<(String, String)>,
) -> Result<AmazonS3, BoxError> {
    // As with the AWS command line, the endpoint's scheme decides.
    let mut builder = AmazonS3Builder::new().with_allow_http(true);
    for (name, value) in variables {
        if name.starts_with("AWS_")
            && !value.is_empty()
            && let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>()
        {
            builder = builder.with_config(key, value);
        }
    }
    let client = piecework_proxy::create_client_builder()
        .tls_backend_preconfigured(piecework_tls::load_host_config()?)
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(READ_TIMEOUT)
        .build()?;
    // Retries end well before `garbage::SWEEP_TIMEOUT`.
    let retry_timeout = Duration::from_secs(10);
    Ok(builder
        .with_bucket_name(bucket)
        .with_retry(RetryConfig { retry_timeout, ..RetryConfig::default() })
        .with_http_connector(Connector(client))
        .build()?)
}

/// The default connector needs a process-wide TLS provider, and fails on a host without CAs.
#[derive(Debug, Clone)]
struct Connector(reqwest::Client);

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Connector {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let url = request.uri().to_string();
        HttpService::call(&self.0, request).await.map_err(|error| {
            let proxy = reqwest::Url::parse(&url).ok().and_then(|url| Proxy::find(&url));
            let Some(proxy) = proxy else { return error };
            let message = format!("through {proxy}: {}", format_error_chain(&error));
            HttpError::new_boxed(error.kind(), message.into())
        })
    }
}
