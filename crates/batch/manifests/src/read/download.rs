//! Downloads manifests, using the host's CA certificates and the proxy environment variables.

use piecework_telemetry::format_error_chain;
use reqwest::{Client, Url, redirect::Policy};

use crate::limits::{DOWNLOAD_TIMEOUT, MAX_DOWNLOAD_REDIRECTS, MAX_MANIFEST_BYTES};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Returns `url` without its user information and query, which may contain credentials.
pub fn redact(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

/// Blocks until the file at `url` is downloaded.
///
/// # Errors
///
/// Returns the cause if the request fails or the response cannot be a manifest.
pub fn download(url: Url) -> Result<Vec<u8>, String> {
    let route = piecework_proxy::Proxy::find(&url).map(|proxy| format!(" (through {proxy})"));
    // The calling thread may belong to a runtime, and runtimes cannot be nested.
    let thread = std::thread::spawn(move || -> Result<Vec<u8>, BoxError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(fetch(url));
        // A name lookup may outlive the timeout.
        runtime.shutdown_background();
        result
    });
    let result = thread.join().map_err(|_| "the download thread panicked")?;
    result.map_err(|error| format!("{}{}", format_error_chain(&*error), route.unwrap_or_default()))
}

async fn fetch(url: Url) -> Result<Vec<u8>, BoxError> {
    let request = build_client(url.scheme() == "https")?.get(url);
    let mut response = request.send().await.map_err(reqwest::Error::without_url)?;
    if !response.status().is_success() {
        return Err(format!("the server returned {}", response.status()).into());
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(reqwest::Error::without_url)? {
        body.extend_from_slice(&chunk);
        if body.len() as u64 > MAX_MANIFEST_BYTES {
            return Err(format!("it exceeds the limit of {MAX_MANIFEST_BYTES} bytes").into());
        }
    }
    if body.trim_ascii_start().starts_with(b"<") {
        return Err("the response is a web page; use the URL of the raw file".into());
    }
    Ok(body)
}

/// With `https_only`, a redirect cannot downgrade the connection.
fn build_client(https_only: bool) -> Result<Client, BoxError> {
    Ok(piecework_proxy::create_client_builder()
        .tls_backend_preconfigured(piecework_tls::load_host_config()?)
        .https_only(https_only)
        .redirect(Policy::limited(MAX_DOWNLOAD_REDIRECTS))
        .referer(false)
        .timeout(DOWNLOAD_TIMEOUT)
        .user_agent(concat!("piecework/", env!("CARGO_PKG_VERSION")))
        .build()?)
}
