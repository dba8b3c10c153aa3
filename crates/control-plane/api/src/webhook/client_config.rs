//! The address of an admission or conversion webhook.

use std::fmt;

use base64::{Engine, engine::general_purpose::STANDARD};
use piecework_json::Value;
use url::Url;

use crate::{
    defaults::set_default,
    names,
    status::FieldError,
    validation::meta::fields::{int, is_present, text},
};

const HTTPS_PORT: u16 = 443;

/// A valid `clientConfig`. It is displayed as its URL.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientConfig {
    /// The host of the URL, or `NAME.NAMESPACE.svc`. An IPv6 address has brackets.
    pub host: String,
    pub port: u16,
    /// Starts with a slash.
    pub path: String,
    /// If set, `port` is a port of this Service, and `host` is only the name in the certificate.
    pub service: Option<ServiceReference>,
    /// Certificates in PEM. If empty, the host's CAs are trusted.
    pub ca_bundle: Vec<u8>,
}

/// The Service in front of a webhook.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceReference {
    pub namespace: String,
    pub name: String,
}

impl ClientConfig {
    /// Sets the default port of a Service.
    pub fn apply_defaults(config: &mut Value) {
        if let Some(service) = config.get_mut("service") {
            set_default(service, "port", HTTPS_PORT);
        }
    }

    /// Parses the `clientConfig` at `path`. Returns `None` if it adds to `errors`.
    pub fn parse(config: &Value, path: &str, errors: &mut Vec<FieldError>) -> Option<Self> {
        let error_count = errors.len();
        let address = match (config["url"].as_str(), is_present(config, "service")) {
            (Some(url), false) => parse_url(url, &format!("{path}.url"), errors)?,
            (None, true) => parse_service(&config["service"], &format!("{path}.service"), errors),
            _ => {
                errors
                    .push(FieldError::required(path, "exactly one of url or service is required"));
                return None;
            }
        };
        // A bundle that is not base64 stays non-empty, so that it trusts nothing.
        let encoded = text(config, "caBundle").replace(['\r', '\n'], "");
        let ca_bundle = STANDARD.decode(&encoded).unwrap_or_else(|_| encoded.into_bytes());
        (errors.len() == error_count).then_some(Self { ca_bundle, ..address })
    }
}

impl fmt::Display for ClientConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "https://{}:{}{}", self.host, self.port, self.path)
    }
}

fn parse_url(url: &str, path: &str, errors: &mut Vec<FieldError>) -> Option<ClientConfig> {
    const FORMAT: &str = "; desired format: https://host[/path]";
    // The parser would take the start of the path as the host.
    if url.starts_with("https:///") {
        errors.push(FieldError::invalid(path, "", format!("host must be specified{FORMAT}")));
    }
    let url = match Url::parse(url) {
        Ok(url) => url,
        Err(error) => {
            errors.push(FieldError::invalid(path, url, format!("{error}{FORMAT}")));
            return None;
        }
    };
    if url.scheme() != "https" {
        let detail = format!("'https' is the only allowed URL scheme{FORMAT}");
        errors.push(FieldError::invalid(path, url.scheme(), detail));
    }
    let has_user = !url.username().is_empty() || url.password().is_some();
    for (part, subject) in [
        (has_user.then(|| url.username()), "user information is"),
        (url.fragment(), "fragments are"),
        (url.query(), "query parameters are"),
    ] {
        let detail = format!("{subject} not permitted in the URL");
        errors.extend(part.map(|part| FieldError::invalid(path, part, detail)));
    }
    Some(ClientConfig {
        host: url.host_str().unwrap_or_default().to_owned(),
        port: url.port().unwrap_or(HTTPS_PORT),
        path: url.path().to_owned(),
        service: None,
        ca_bundle: Vec::new(),
    })
}

fn parse_service(service: &Value, path: &str, errors: &mut Vec<FieldError>) -> ClientConfig {
    let [name, namespace] = ["name", "namespace"].map(|field| {
        if text(service, field).is_empty() {
            errors.push(FieldError::required(format!("{path}.{field}"), ""));
        }
        text(service, field).to_owned()
    });
    let number = int(service, "port").unwrap_or(HTTPS_PORT.into());
    let port = u16::try_from(number).unwrap_or(0);
    if port == 0 {
        let detail = "port is not valid: must be between 1 and 65535, inclusive";
        errors.push(FieldError::invalid(format!("{path}.port"), number, detail));
    }
    let url_path = service["path"].as_str().filter(|text| !text.is_empty()).unwrap_or("/");
    let invalid = |detail: String| FieldError::invalid(format!("{path}.path"), url_path, detail);
    match url_path.strip_prefix('/') {
        None => errors.push(invalid("must start with a '/'".into())),
        Some(segments) => errors.extend(segments.split_terminator('/').enumerate().find_map(
            |(index, segment)| {
                if segment.is_empty() {
                    return Some(invalid(format!("segment[{index}] may not be empty")));
                }
                let message = names::validate_dns_subdomain(segment).pop()?;
                Some(invalid(format!("segment[{index}]: {message}")))
            },
        )),
    }
    ClientConfig {
        host: format!("{name}.{namespace}.svc"),
        port,
        path: url_path.to_owned(),
        service: Some(ServiceReference { namespace, name }),
        ca_bundle: Vec::new(),
    }
}
