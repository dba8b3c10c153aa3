//! Reads containerd's registry host directories (containerd, `docs/hosts.md`).
//!
//! A registry's directory holds either a `hosts.toml` or certificates in Docker's `certs.d` layout.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;

use super::tls::TlsSettings;
use crate::Error;

/// The configuration of one registry.
#[derive(Default)]
pub struct HostsFile {
    /// The `[host."ADDRESS"]` tables, in file order.
    pub mirrors: Vec<(String, HostSettings)>,
    /// Replaces the registry's own address.
    pub server: Option<String>,
    pub server_settings: HostSettings,
}

/// The settings of one host.
#[derive(Default)]
pub struct HostSettings {
    /// Empty means all.
    pub capabilities: Vec<Capability>,
    pub tls: TlsSettings,
    pub headers: HeaderMap,
    /// The address is the API root, so `/v2` is not appended.
    pub override_path: bool,
    pub dial_timeout: Option<Duration>,
}

/// An operation that a host is trusted with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Capability {
    /// Map a tag to a digest.
    Resolve,
    /// Serve content by digest.
    Pull,
    /// `push` or `referrers`, which no pull needs.
    Unused,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct HostTable {
    capabilities: Vec<String>,
    ca: Option<OneOrMany<String>>,
    client: Option<OneOrMany<OneOrMany<String>>>,
    skip_verify: bool,
    header: BTreeMap<String, OneOrMany<String>>,
    override_path: bool,
    dial_timeout: Option<String>,
    #[serde(flatten)]
    unknown: toml::Table,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string or an array of strings")]
enum OneOrMany<T> {
    Many(Vec<T>),
    One(T),
}

impl<T> OneOrMany<T> {
    fn as_slice(&self) -> &[T] {
        match self {
            Self::Many(items) => items,
            Self::One(item) => std::slice::from_ref(item),
        }
    }
}

impl HostsFile {
    /// Loads the first of `HOST_PORT_`, `HOST:PORT` and `_default` from the first root that has
    /// one.
    ///
    /// # Errors
    ///
    /// Fails if `hosts.toml` cannot be read or is invalid. Ignoring it would bypass the operator's
    /// mirrors.
    pub fn load(roots: &[PathBuf], registry: &str) -> Result<Self, Error> {
        let portable = registry
            .rsplit_once(':')
            .map_or(registry.to_owned(), |(host, port)| format!("{host}_{port}_"));
        let mut candidates = roots
            .iter()
            .flat_map(|root| [portable.as_str(), registry, "_default"].map(|name| root.join(name)));
        let Some(directory) = candidates.find(|candidate| candidate.is_dir()) else {
            return Ok(Self::default());
        };
        let path = directory.join("hosts.toml");
        match fs::File::open(&path)
            .and_then(|file| io::read_to_string(piecework_text::decode(file)))
        {
            Ok(text) if !text.is_empty() => Self::parse(&text, &directory).map_err(|reason| {
                Error::Invalid(format!("{} is invalid: {reason}", path.display()))
            }),
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Error::io(format!("read {}", path.display()), error))
            }
            _ => {
                let tls = find_certificates(&directory)
                    .map_err(|error| Error::io(format!("read {}", directory.display()), error))?;
                Ok(Self {
                    server_settings: HostSettings { tls, ..HostSettings::default() },
                    ..Self::default()
                })
            }
        }
    }

    fn parse(text: &str, directory: &Path) -> Result<Self, String> {
        // The parser's own message quotes the line, which may hold a secret header.
        let mut root: toml::Table = toml::from_str(text).map_err(|error| {
            let line = text
                .bytes()
                .take(error.span().map_or(0, |span| span.start))
                .filter(|byte| *byte == b'\n')
                .count()
                + 1;
            format!("line {line}: {}", error.message())
        })?;
        let server = match root.remove("server") {
            Some(toml::Value::String(address)) => {
                Some(address).filter(|address| !address.is_empty())
            }
            Some(_) => return Err("`server` must be a string".into()),
            None => None,
        };
        let hosts = match root.remove("host") {
            Some(toml::Value::Table(hosts)) => hosts,
            Some(_) => return Err("`host` must be a table".into()),
            None => toml::Table::new(),
        };
        let mut mirrors = Vec::new();
        for (address, table) in hosts {
            let without_credentials = address.rsplit('@').next().unwrap_or_default();
            let settings = parse_settings(table, directory)
                .map_err(|reason| format!("host {without_credentials:?}: {reason}"))?;
            mirrors.push((address, settings));
        }
        Ok(Self { mirrors, server, server_settings: parse_settings(root.into(), directory)? })
    }
}

fn parse_settings(table: toml::Value, directory: &Path) -> Result<HostSettings, String> {
    // The decoder's own message would quote the value, and Pod authors see these errors.
    if table.get("header").is_some_and(|header| !header.is_table()) {
        return Err("`header` must be a table".into());
    }
    let table = HostTable::deserialize(table)
        .map_err(|error| error.to_string().trim().replace('\n', " "))?;
    for key in table.unknown.keys() {
        tracing::warn!(
            key,
            directory = %directory.display(),
            "ignoring an unknown key in hosts.toml"
        );
    }
    let capabilities =
        table.capabilities.iter().map(|name| match name.to_ascii_lowercase().as_str() {
            "resolve" => Ok(Capability::Resolve),
            "pull" => Ok(Capability::Pull),
            "push" | "referrers" => Ok(Capability::Unused),
            _ => Err(format!("unknown capability {name:?}")),
        });
    let client_files =
        table.client.iter().flat_map(OneOrMany::as_slice).map(|pair| match pair.as_slice() {
            [chain, key] if !key.is_empty() => Ok((directory.join(chain), directory.join(key))),
            [both] | [both, _] => Ok((directory.join(both), directory.join(both))),
            _ => Err("each `client` entry must be a file or a [certificate, key] pair"),
        });
    let tls = TlsSettings {
        ca_files: table
            .ca
            .iter()
            .flat_map(OneOrMany::as_slice)
            .map(|path| directory.join(path))
            .collect(),
        client_files: client_files.collect::<Result<_, _>>()?,
        skip_verify: table.skip_verify,
    };
    let mut headers = HeaderMap::new();
    for (name, values) in &table.header {
        for value in values.as_slice() {
            let header =
                HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
            let (name, value) = header.ok_or_else(|| format!("invalid header {name:?}"))?;
            headers.append(name, value);
        }
    }
    let dial_timeout = table.dial_timeout.as_deref().map(|text| {
        let duration = text
            .parse::<jiff::SignedDuration>()
            .ok()
            .and_then(|signed| Duration::try_from(signed).ok());
        duration.ok_or_else(|| {
            format!("`dial_timeout` must be a duration such as \"5s\", not {text:?}")
        })
    });
    Ok(HostSettings {
        capabilities: capabilities.collect::<Result<_, _>>()?,
        tls,
        headers,
        override_path: table.override_path,
        dial_timeout: dial_timeout.transpose()?.filter(|timeout| !timeout.is_zero()),
    })
}

/// Docker's layout: `*.crt` are CAs, and `NAME.cert` is a client certificate with `NAME.key`.
fn find_certificates(directory: &Path) -> io::Result<TlsSettings> {
    let mut paths = fs::read_dir(directory)?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    let mut tls = TlsSettings::default();
    for path in paths {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("crt") => tls.ca_files.push(path),
            Some("cert") => {
                let key = Some(path.with_extension("key"))
                    .filter(|key| key.exists())
                    .unwrap_or_else(|| path.clone());
                tls.client_files.push((path, key));
            }
            _ => {}
        }
    }
    Ok(tls)
}
