//! Authenticates requests as kubectl does, with credentials that are renewed when they expire and
//! after a 401.
//!
//! kube's own code is not used for that. It gives a plugin the command's input, runs it three times
//! for each client, and never renews a certificate.

mod plugin;
mod source;
mod tls;

use std::sync::Arc;

use anyhow::Context;
use http::{HeaderValue, Request, Response, StatusCode, header::AUTHORIZATION};
use jiff::Timestamp;
use kube::client::Body;
use parking_lot::Mutex;
use rustls::{ClientConfig, sign::CertifiedKey};
use secrecy::ExposeSecret;
use serde_json::json;
use tower::BoxError;

use self::source::{FetchError, Source};
pub use self::tls::explain_handshake_error;

/// Builds a client with a new connection pool.
type Connect = fn(&kube::Config, ClientConfig) -> anyhow::Result<kube::Client>;

/// What a plugin or a token file has provided.
struct Credential {
    authorization: Option<HeaderValue>,
    certificate: Option<Arc<CertifiedKey>>,
    expiry: Option<Timestamp>,
}

/// Gets the first credential. Call this outside the deadline of any request, because a login in a
/// browser can take minutes.
pub async fn log_in(config: &kube::Config) -> anyhow::Result<()> {
    if let Some(source) = Source::find(config) {
        source.get(None).await?;
    }
    Ok(())
}

/// Returns a client that sends its requests through those of `connect`, as the user of `config`.
pub fn authenticate(mut config: kube::Config, connect: Connect) -> anyhow::Result<kube::Client> {
    let source = Source::find(&config);
    let certificate = tls::load_certificate(&config.auth_info)?;
    // kube must see only the credentials that never change.
    config.auth_info.exec = None;
    config.auth_info.token_file = None;
    if let Some(token) = config.auth_info.token.take().filter(|_| source.is_none()) {
        // kube would panic if it is not a valid header.
        build_authorization(token.expose_secret())?;
        config.auth_info.token = Some(token.expose_secret().trim().into());
    }
    let client = connect(&config, tls::build_config(&config, certificate)?)?;
    let Some(source) = source else { return Ok(client) };
    let namespace = config.default_namespace.clone();
    let session = Arc::new(Session { config, connect, source, pool: Mutex::new((None, client)) });
    let service = tower::service_fn(move |request| {
        let session = session.clone();
        async move { session.send(request).await }
    });
    Ok(kube::Client::new(service, namespace))
}

/// A client whose credentials change.
struct Session {
    config: kube::Config,
    connect: Connect,
    source: Arc<Source>,
    /// A plugin's certificate, and the client whose connections present it.
    pool: Mutex<(Option<Arc<CertifiedKey>>, kube::Client)>,
}

impl Session {
    /// Answers with 401 if the user has to act, because callers repeat a request after an error.
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let cause = match self.send_and_renew(request).await {
            Ok(response) if response.status() == StatusCode::UNAUTHORIZED => {
                format!(
                    "{} does not accept the credentials of {}",
                    self.config.cluster_url, self.source
                )
            }
            Err(error) if error.downcast_ref().is_some_and(FetchError::is_final) => {
                error.to_string()
            }
            result => return result,
        };
        let status = json!({
            "apiVersion": "v1",
            "kind": "Status",
            "status": "Failure",
            "code": 401,
            "reason": "Unauthorized",
            "message": format!("Unauthorized: {cause}; log in again"),
        });
        let body = Body::from(status.to_string().into_bytes());
        Ok(Response::builder().status(StatusCode::UNAUTHORIZED).body(body)?)
    }

    /// Repeats the request once after a 401, which means that it has had no effect.
    async fn send_and_renew(&self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let (head, body) = request.into_parts();
        let copy = body.try_clone().map(|body| Request::from_parts(head.clone(), body));
        let credential = self.source.get(None).await?;
        let response = self.send_with(&credential, Request::from_parts(head, body)).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }
        let renewed = self.source.get(Some(&credential)).await?;
        match copy {
            Some(copy) => self.send_with(&renewed, copy).await,
            None => Ok(response),
        }
    }

    async fn send_with(
        &self,
        credential: &Credential,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, BoxError> {
        if let Some(authorization) = &credential.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        let client = self.select_client(credential.certificate.as_ref())?;
        Ok(client.send(request).await?)
    }

    /// A connection keeps the certificate of its handshake, so a new one needs a new pool. Watches
    /// go on in the old one.
    fn select_client(&self, wanted: Option<&Arc<CertifiedKey>>) -> anyhow::Result<kube::Client> {
        let (current, client) = &mut *self.pool.lock();
        if current.as_ref().map(|key| &key.cert) != wanted.map(|key| &key.cert) {
            let tls = tls::build_config(&self.config, wanted.cloned())?;
            *client = (self.connect)(&self.config, tls)?;
            *current = wanted.cloned();
        }
        Ok(client.clone())
    }
}

fn build_authorization(token: &str) -> anyhow::Result<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim()))
        .ok()
        .context("the token has a line break or another control character")?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::{fs, time::Duration};

    use piecework_client::untyped::Failure;

    use super::*;

    fn connect_to_refusing_server(
        _: &kube::Config,
        _: ClientConfig,
    ) -> anyhow::Result<kube::Client> {
        let refuse =
            |_: Request<Body>| async { Response::builder().status(401).body(Body::empty()) };
        Ok(kube::Client::new(tower::service_fn(refuse), "default"))
    }

    fn build_client(token_file: &std::path::Path) -> kube::Client {
        let mut config = kube::Config::new("https://a".parse().unwrap());
        config.accept_invalid_certs = true;
        config.auth_info.token_file = Some(token_file.display().to_string());
        authenticate(config, connect_to_refusing_server).unwrap()
    }

    async fn request(client: &kube::Client) -> Failure {
        client.apiserver_version().await.unwrap_err().into()
    }

    #[tokio::test(start_paused = true)]
    async fn a_failing_source_is_tried_rarely_and_then_ends_the_command() {
        let directory = tempfile::tempdir().unwrap();
        let client = build_client(&directory.path().join("token"));
        for _ in 0..2 {
            for _ in 0..5 {
                assert!(request(&client).await.is_retryable());
            }
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        let failure = request(&client).await;
        assert!(!failure.is_retryable());
        assert!(failure.to_string().contains("cannot read the token file"), "{failure}");
    }

    #[tokio::test]
    async fn a_refusal_names_the_server_and_the_source() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "revoked").unwrap();
        let message = request(&build_client(file.path())).await.to_string();
        let expected = "https://a/ does not accept the credentials of the token file";
        assert!(message.contains(expected), "{message}");
    }
}
