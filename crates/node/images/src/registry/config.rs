//! Maps a registry name to the endpoints that serve it: mirrors first, then the registry itself.

use std::{net::IpAddr, path::PathBuf, str::FromStr};

use ipnet::IpNet;
use url::Url;

use super::{
    hosts_file::{Capability, HostSettings, HostsFile},
    tls::TlsSettings,
};
use crate::{
    Error,
    oci::reference::{DEFAULT_REGISTRY, canonicalize_registry, is_loopback, is_valid_registry},
};

/// The directories that containerd 2 searches by default.
const DEFAULT_HOSTS_DIRS: [&str; 2] = ["/etc/containerd/certs.d", "/etc/docker/certs.d"];

/// How registries are reached.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegistryConfig {
    /// Roots of containerd host directories, read on every pull. Empty means containerd's defaults.
    pub hosts_dirs: Vec<PathBuf>,
    /// Tried in order, before the hosts of `hosts.toml`.
    pub mirrors: Vec<Mirror>,
    /// Hosts that may use an unverified certificate or plain HTTP.
    pub insecure: Vec<InsecureRegistry>,
}

/// A mirror of one registry, parsed from `REGISTRY=[SCHEME://]HOST[:PORT][/PATH]`.
///
/// `PATH` precedes the repository, as in an image name. If it has a segment `v2`, that ends the API
/// root and only the rest does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mirror {
    registry: String,
    address: String,
}

impl FromStr for Mirror {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let pair = text.split_once('=').filter(|(registry, _)| is_valid_registry(registry));
        let (registry, address) = pair.ok_or_else(|| {
            Error::Invalid(
                "expected REGISTRY=[http://]HOST[:PORT][/PATH], such as docker.io=127.0.0.1:5000"
                    .into(),
            )
        })?;
        RegistryAddress::parse(address)?;
        Ok(Self {
            registry: canonicalize_registry(registry).to_owned(),
            address: address.to_owned(),
        })
    }
}

/// Selects insecure hosts, parsed from `HOST[:PORT]` or a CIDR range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InsecureRegistry {
    /// Exactly this host and port.
    Host(String),
    /// Hosts that are written as an IP address in this range. Names are not resolved, so that a
    /// forged DNS response cannot turn verification off.
    Network(IpNet),
}

impl FromStr for InsecureRegistry {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match (text.parse(), RegistryAddress::parse(text)) {
            (Ok(network), _) => Ok(Self::Network(network)),
            (_, Ok(RegistryAddress { host, path: "", .. })) if is_valid_registry(host) => {
                Ok(Self::Host(host.to_owned()))
            }
            _ => Err(Error::Invalid(
                "expected HOST[:PORT] or a CIDR range, such as registry.lan:5000 or 10.0.0.0/8"
                    .into(),
            )),
        }
    }
}

impl InsecureRegistry {
    fn matches(&self, host: &str, url: &Url) -> bool {
        match (self, url.host()) {
            (Self::Host(name), _) => canonicalize_registry(name).eq_ignore_ascii_case(host),
            (Self::Network(network), Some(url::Host::Ipv4(ip))) => {
                network.contains(&IpAddr::V4(ip))
            }
            (Self::Network(network), Some(url::Host::Ipv6(ip))) => {
                network.contains(&IpAddr::V6(ip))
            }
            (Self::Network(_), _) => false,
        }
    }
}

/// Where an endpoint was configured, which decides the credentials that it may receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EndpointRole {
    FlagMirror,
    HostsFileMirror,
    Server,
}

/// One server of the distribution API.
pub(crate) struct Endpoint {
    /// `HOST[:PORT]`.
    pub host: String,
    pub role: EndpointRole,
    /// The API root, with a trailing slash.
    pub root: Url,
    /// The API root in the other scheme, if the host may use either.
    pub fallback_root: Option<Url>,
    /// The registry's name if this is another host; sent as the `ns` query parameter.
    pub namespace: Option<String>,
    /// Precedes repository names here. Empty, or with a trailing slash.
    pub repository_prefix: String,
    pub settings: HostSettings,
}

impl Endpoint {
    /// Returns whether the endpoint has this capability.
    pub fn has_capability(&self, capability: Capability) -> bool {
        self.settings.capabilities.is_empty() || self.settings.capabilities.contains(&capability)
    }
}

impl RegistryConfig {
    /// Returns the endpoints of `registry` in the order in which they are tried. Reads files.
    pub(crate) fn find_endpoints(&self, registry: &str) -> Result<Vec<Endpoint>, Error> {
        let defaults = DEFAULT_HOSTS_DIRS.map(PathBuf::from);
        let roots = if self.hosts_dirs.is_empty() { &defaults[..] } else { &self.hosts_dirs[..] };
        let file = HostsFile::load(roots, registry)?;
        let mut endpoints = Vec::new();
        for mirror in self.mirrors.iter().filter(|mirror| mirror.registry == registry) {
            let address = RegistryAddress::parse(&mirror.address)?;
            let path = format!("/{}/", address.path);
            let (root, prefix) = path.split_once("/v2/").unwrap_or(("", &path));
            let repository_prefix = prefix.trim_start_matches('/').to_owned();
            let address = RegistryAddress { path: root.trim_matches('/'), ..address };
            // The flag cannot name a CA, so it comes from the mirror's own directory.
            let settings = HostSettings {
                tls: HostsFile::load(roots, address.host)?.server_settings.tls,
                ..HostSettings::default()
            };
            let endpoint =
                self.build_endpoint(registry, &address, EndpointRole::FlagMirror, settings)?;
            endpoints.push(Endpoint { repository_prefix, ..endpoint });
        }
        for (address, settings) in file.mirrors {
            endpoints.push(self.build_endpoint(
                registry,
                &RegistryAddress::parse(&address)?,
                EndpointRole::HostsFileMirror,
                settings,
            )?);
        }
        let settings = HostSettings {
            override_path: file.server_settings.override_path && file.server.is_some(),
            ..file.server_settings
        };
        let address = RegistryAddress::parse(file.server.as_deref().unwrap_or(registry))?;
        endpoints.push(self.build_endpoint(registry, &address, EndpointRole::Server, settings)?);
        Ok(endpoints)
    }

    fn build_endpoint(
        &self,
        registry: &str,
        address: &RegistryAddress<'_>,
        role: EndpointRole,
        mut settings: HostSettings,
    ) -> Result<Endpoint, Error> {
        let http = address.to_root("http", settings.override_path)?;
        let https = address.to_root("https", settings.override_path)?;
        let host = canonicalize_registry(address.host).to_owned();
        let has_tls_settings = settings.tls != TlsSettings::default();
        let is_insecure = self.insecure.iter().any(|insecure| insecure.matches(&host, &https));
        settings.tls.skip_verify |= is_insecure;
        let (root, fallback_root) = match address.scheme {
            // containerd reads `http://` with TLS settings as "either".
            Some("http") if has_tls_settings && http.port().is_some() => (https, Some(http)),
            Some("http") => (http, None),
            None if is_loopback(&host) => (http, Some(https)),
            None if is_insecure => (https, Some(http)),
            _ => (https, None),
        };
        Ok(Endpoint {
            namespace: (host != registry).then(|| registry.to_owned()),
            host,
            role,
            root,
            fallback_root,
            repository_prefix: String::new(),
            settings,
        })
    }
}

/// `[SCHEME://]HOST[:PORT][/PATH]`. Unlike a `Url`, it keeps a default port and a missing scheme.
struct RegistryAddress<'a> {
    scheme: Option<&'a str>,
    host: &'a str,
    path: &'a str,
}

impl<'a> RegistryAddress<'a> {
    fn parse(text: &'a str) -> Result<Self, Error> {
        let (scheme, rest) =
            text.split_once("://").map_or((None, text), |(scheme, rest)| (Some(scheme), rest));
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        if host.contains('@') {
            return Err(Error::Invalid(
                "a registry address must not contain credentials; put them in Docker's config.json"
                    .into(),
            ));
        }
        if host.is_empty()
            || !matches!(scheme, None | Some("http" | "https"))
            || rest.contains(['?', '#'])
        {
            return Err(Error::Invalid(format!(
                "invalid registry address {text:?}: expected [http[s]://]HOST[:PORT][/PATH]"
            )));
        }
        let address = Self { scheme, host, path: path.trim_matches('/') };
        address.to_root("https", false)?;
        Ok(address)
    }

    fn to_root(&self, scheme: &str, override_path: bool) -> Result<Url, Error> {
        // Docker Hub's name in references is not its address.
        let host = if self.host == DEFAULT_REGISTRY { "registry-1.docker.io" } else { self.host };
        let mut path =
            if self.path.is_empty() { "/".to_owned() } else { format!("/{}/", self.path) };
        if !override_path && !path.ends_with("/v2/") {
            path.push_str("v2/");
        }
        Url::parse(&format!("{scheme}://{host}{path}"))
            .map_err(|error| Error::Invalid(format!("invalid registry host {host:?}: {error}")))
    }
}
