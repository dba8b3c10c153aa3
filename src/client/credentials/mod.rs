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
use tower::BoxError;

use self::source::Source;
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
    /// Repeats the request once after a 401, which means that it has had no effect.
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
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
