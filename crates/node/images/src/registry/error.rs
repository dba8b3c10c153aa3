//! Registry errors, their retry classification and their user-facing messages.

use std::time::Duration;

use jiff::fmt::rfc2822::DateTimeParser;
use piecework_proxy::Proxy;
use piecework_telemetry::format_error_chain;
use reqwest::{
    StatusCode, Url,
    header::{DATE, HeaderMap, RETRY_AFTER},
};
use serde::Deserialize;

use crate::{
    limits::{MAX_QUOTED_CHARS, MAX_RETRY_AFTER},
    problem::{DENIED, NOT_FOUND},
};

/// A longer wait for a registry is logged.
const SILENT_RETRY_DELAY: Duration = Duration::from_secs(5);

/// A failed registry request.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error(transparent)]
    Request(#[from] reqwest::Error),
    #[error("status {status}")]
    Status {
        status: StatusCode,
        reason: Option<ErrorDetail>,
        /// Who has responded: the registry, its token service or the target of a redirect.
        host: String,
        retry_after: Option<Duration>,
    },
    #[error("{0}")]
    Other(String),
}

/// One of a body's `errors` (OCI distribution specification 1.1, "Error Codes").
#[derive(Debug, Deserialize)]
pub struct ErrorDetail {
    pub code: String,
    #[serde(default)]
    message: String,
}

impl RegistryError {
    /// Builds an error from an unsuccessful response.
    pub fn from_response(url: &Url, status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Body {
            errors: Vec<ErrorDetail>,
            /// The form of Docker Hub's token service.
            details: Option<serde_json::Value>,
        }
        let Body { errors, details } = serde_json::from_slice(body).unwrap_or_default();
        let reason = errors.into_iter().next().or_else(|| {
            Some(ErrorDetail { code: String::new(), message: details?.as_str()?.to_owned() })
        });
        let host = url[url::Position::BeforeHost..url::Position::AfterPort].to_owned();
        RegistryError::Status { status, reason, host, retry_after: parse_retry_after(headers) }
    }

    /// Returns whether a blob request is worth retrying. This includes 401, since the manifest was
    /// already authorized.
    pub fn is_retryable(&self) -> bool {
        match self {
            RegistryError::Request(_) => true,
            _ if self.asks_for_long_wait() => false,
            RegistryError::Status { status, .. } => {
                *status == StatusCode::UNAUTHORIZED
                    || status.is_server_error()
                    || self.is_rate_limited()
                    || self.is_overload()
            }
            RegistryError::Other(_) => false,
        }
    }

    /// Returns whether the registry is briefly overloaded: the statuses that containerd retries.
    pub fn is_overload(&self) -> bool {
        !self.asks_for_long_wait()
            && matches!(
                self,
                RegistryError::Status { status, .. } if matches!(
                    status.as_u16(),
                    408 | 429 | 500 | 503 | 504
                )
            )
    }

    fn asks_for_long_wait(&self) -> bool {
        matches!(self, Self::Status { retry_after: Some(delay), .. } if *delay > MAX_RETRY_AFTER)
    }

    /// Sleeps for `delay`, or longer if the registry has asked for that.
    pub async fn wait_for_retry(&self, mut delay: Duration) {
        if let Self::Status { retry_after: Some(asked), host, .. } = self {
            delay = delay.max(*asked);
            if *asked > SILENT_RETRY_DELAY {
                tracing::warn!("waiting for {} s, as the registry {host} asks", asked.as_secs());
            }
        }
        tokio::time::sleep(delay).await;
    }

    /// Returns whether access was denied, so that other credentials may succeed.
    pub fn is_denied(&self) -> bool {
        !self.is_rate_limited()
            && self.has_status_or_code(
                &[StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN],
                &["UNAUTHORIZED", "DENIED"],
            )
    }

    fn is_rate_limited(&self) -> bool {
        self.has_status_or_code(&[StatusCode::TOO_MANY_REQUESTS], &["TOOMANYREQUESTS"])
    }

    fn has_status_or_code(&self, statuses: &[StatusCode], codes: &[&str]) -> bool {
        let RegistryError::Status { status, reason, .. } = self else { return false };
        statuses.contains(status)
            || reason.as_ref().is_some_and(|reason| codes.contains(&reason.code.as_str()))
    }

    /// Formats the error for users. Statuses include their standard reason phrase, which tools such
    /// as Airflow match to decide whether to keep waiting for a Pod.
    pub fn explain(&self, registry: &str) -> String {
        let mut text = self.summarize(registry);
        let Self::Status { reason, host, retry_after, .. } = self else { return text };
        let message = reason.as_ref().map_or("", |reason| reason.message.trim());
        if !message.is_empty() {
            let quoted = String::from_iter(message.chars().take(MAX_QUOTED_CHARS));
            text += &format!("; {host} says {quoted:?}");
        } else if host != registry {
            text += &format!("; the response came from {host}");
        }
        if let Some(delay) = retry_after {
            text += &format!("; it asks to try again in {} s", delay.as_secs());
        }
        text
    }

    fn summarize(&self, registry: &str) -> String {
        if let RegistryError::Request(error) = self
            && let Some(explanation) = explain_connection_error(error, registry)
        {
            return explanation;
        }
        match self {
            RegistryError::Request(error) if is_plain_http(error) => format!(
                "the registry {registry} does not speak TLS; \
                 to allow plain HTTP, pass --insecure-registry {registry} or give it an http:// \
                 address in hosts.toml"
            ),
            RegistryError::Request(error) if error.is_connect() => format!(
                "the registry {registry} cannot be reached ({}); \
                 check the address, {}or import the image instead",
                find_root_cause(error),
                // Plain HTTP would use another port only if the name has none.
                match error.url().is_some_and(|url| url.scheme() == "https" && url.port().is_none())
                {
                    true => "allow plain HTTP with --insecure-registry if it has no TLS, ",
                    false => "",
                }
            ),
            RegistryError::Request(error) if error.is_timeout() => {
                format!("the registry {registry} did not respond in time (timeout)")
            }
            RegistryError::Request(_) | RegistryError::Other(_) => format_error_chain(self),
            _ if self.is_denied() => {
                format!(
                    "{NOT_FOUND} {registry}, or {DENIED}: check the name, \
                     or log in with `docker login {registry}` or `podman login {registry}`"
                )
            }
            _ if self.has_status_or_code(
                &[StatusCode::NOT_FOUND],
                &["MANIFEST_UNKNOWN", "NAME_UNKNOWN"],
            ) =>
            {
                NOT_FOUND.to_owned()
            }
            _ if self.is_rate_limited() => format!(
                "the registry {registry} is rate-limiting pulls ({})",
                StatusCode::TOO_MANY_REQUESTS
            ),
            RegistryError::Status { status, .. } => {
                format!("the registry {registry} responded with status {status}")
            }
        }
    }
}

/// Reads seconds or a date (RFC 9110, 10.2.3). A date counts from the registry's own `Date`.
fn parse_retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?;
    if let Ok(seconds) = value.to_str().ok()?.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let parse = |date| DateTimeParser::new().parse_timestamp(date).ok();
    parse(value)?.duration_since(parse(headers.get(DATE)?)?).try_into().ok()
}

/// Returns the innermost error. Those around a failed connection only repeat the request.
fn find_root_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a dyn std::error::Error {
    error.source().map_or(error, find_root_cause)
}

/// Describes a failure that involves a certificate or a proxy.
fn explain_connection_error(error: &reqwest::Error, registry: &str) -> Option<String> {
    let certificate = explain_certificate_error(error, registry);
    let Some(proxy) = error.url().and_then(Proxy::find) else { return certificate };
    match certificate {
        Some(message) => Some(format!("{message}; the request went through {proxy}")),
        None if is_plain_http(error) => None,
        None => Some(format!(
            "the registry {registry} cannot be reached through {proxy} ({}); check the proxy and \
             the address, or add {} to NO_PROXY",
            format_error_chain(error),
            error.url()?.host_str()?
        )),
    }
}

/// Describes a rejected server or client certificate, with the setting that corrects it.
fn explain_certificate_error(error: &reqwest::Error, registry: &str) -> Option<String> {
    use rustls::{AlertDescription as Alert, CertificateError as Invalid};

    let cause = format_error_chain(error);
    let advice = match find_tls_error(error)? {
        rustls::Error::AlertReceived(
            Alert::BadCertificate | Alert::CertificateRequired | Alert::UnknownCA,
        ) => {
            return Some(format!(
                "the registry {registry} requires a valid client certificate ({cause}); \
                 set `client` in hosts.toml"
            ));
        }
        rustls::Error::InvalidCertificate(
            Invalid::Expired
            | Invalid::ExpiredContext { .. }
            | Invalid::NotValidYet
            | Invalid::NotValidYetContext { .. },
        ) => "renew it, or correct this host's clock".to_owned(),
        rustls::Error::InvalidCertificate(
            Invalid::NotValidForName | Invalid::NotValidForNameContext { .. },
        ) => "reissue it with this address in subjectAltName".to_owned(),
        rustls::Error::InvalidCertificate(_) => format!(
            "to trust a private CA or a self-signed certificate, set `ca` in the hosts.toml that \
             lists this host; if there is none, save it as {registry}/ca.crt in the --hosts-dir \
             directory or set SSL_CERT_FILE"
        ),
        _ => return None,
    };
    Some(format!("the certificate of the registry {registry} was rejected ({cause}); {advice}"))
}

/// Returns whether the server responded to a TLS handshake with something other than TLS.
pub fn is_plain_http(error: &reqwest::Error) -> bool {
    matches!(
        find_tls_error(error),
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType))
    )
}

fn find_tls_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    // `io::Error::source` skips the error that it wraps.
    match error.downcast_ref::<std::io::Error>() {
        Some(wrapper) => find_tls_error(wrapper.get_ref()?),
        None => error.downcast_ref().or_else(|| find_tls_error(error.source()?)),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_retry_waits_as_long_as_the_registry_asks() {
        let url = "https://example.com".parse().unwrap();
        for (value, seconds) in [
            ("3", 3),
            ("0", 1),
            ("Sun, 06 Nov 1994 08:49:57 GMT", 20),
            ("Sun, 06 Nov 1994 08:00:00 GMT", 1),
            ("soon", 1),
        ] {
            let headers = [(RETRY_AFTER, value), (DATE, "Sun, 06 Nov 1994 08:49:37 GMT")];
            let headers =
                HeaderMap::from_iter(headers.map(|(name, it)| (name, it.parse().unwrap())));
            let error =
                RegistryError::from_response(&url, StatusCode::TOO_MANY_REQUESTS, &headers, b"");
            assert!(error.is_overload() && error.is_retryable(), "{value}");
            let start = Instant::now();
            error.wait_for_retry(Duration::from_secs(1)).await;
            assert_eq!(start.elapsed().as_secs(), seconds, "{value}");
        }
    }
}
