//! Builds a Pod's `resolv.conf`, hostname and `/etc/hosts` entries from `dnsPolicy`, `dnsConfig`
//! and `hostAliases`.

use k8s_openapi::api::core::v1::{Pod, PodDNSConfig, PodSpec};
use piecework_batch_api::attempts::is_command;

use super::ConfigError;
use crate::{network::ClusterDns, pod::spec::find_member};

/// Resolver limits from resolv.conf(5) and upstream. Excess entries are dropped from the end.
const MAX_NAMESERVERS: usize = 3;
const MAX_SEARCH_DOMAINS: usize = 32;
const MAX_SEARCH_BYTES: usize = 2048;
/// Names with fewer dots are tried with the search domains first, so that `service.namespace.svc`
/// is found.
const CLUSTER_NDOTS: &str = "ndots:5";
/// The kernel's maximum hostname length.
const MAX_HOSTNAME_BYTES: usize = 64;
/// Maximum length of a DNS label.
const MAX_LABEL_BYTES: usize = 63;

/// Returns `true` if [`build_resolv_conf`] needs the contents of the host's `resolv.conf`.
pub fn needs_host_resolv_conf(spec: &PodSpec, cluster: Option<&ClusterDns>) -> bool {
    match (resolve_policy(spec), cluster) {
        ("None", _) => false,
        ("ClusterFirst", Some(_)) => true,
        (_, Some(_)) if spec.host_network != Some(true) => true,
        _ => spec.dns_config.is_some(),
    }
}

/// Returns `true` for a `hostNetwork` Pod that uses the cluster's DNS server.
pub fn uses_cluster_dns_from_host(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| {
        spec.host_network == Some(true) && resolve_policy(spec) == "ClusterFirst"
    })
}

fn resolve_policy(spec: &PodSpec) -> &str {
    match (spec.dns_policy.as_deref().unwrap_or("ClusterFirst"), spec.host_network == Some(true)) {
        // Legacy behavior that predates ClusterFirstWithHostNet (API reference, PodSpec).
        ("ClusterFirst", true) => "Default",
        ("ClusterFirstWithHostNet", _) => "ClusterFirst",
        (policy, _) => policy,
    }
}

/// Builds the Pod's `resolv.conf`, or returns `None` to use the host's. `host` is the host's file
/// without servers that the Pod cannot reach.
pub fn build_resolv_conf(pod: &Pod, cluster: Option<&ClusterDns>, host: &str) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let config = spec.dns_config.as_ref();
    let mut file = match (resolve_policy(spec), cluster) {
        ("None", _) => ResolvConf::default(),
        ("ClusterFirst", Some(cluster)) => {
            let domain = &cluster.domain;
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            let mut searches = vec![format!("{namespace}.svc.{domain}")];
            // This entry would make the name of every member a top-level domain.
            if find_member(pod).is_none() || !is_command(&pod.metadata) {
                searches.push(format!("svc.{domain}"));
            }
            searches.push(domain.clone());
            searches.extend(ResolvConf::parse(host).searches);
            ResolvConf {
                servers: vec![cluster.server.to_string()],
                searches,
                options: vec![CLUSTER_NDOTS.into()],
            }
        }
        // The cluster's server can forward to a resolver on the host's loopback, such as Docker's.
        (_, Some(cluster))
            if spec.host_network != Some(true) && ResolvConf::parse(host).servers.is_empty() =>
        {
            ResolvConf { servers: vec![cluster.server.to_string()], ..ResolvConf::parse(host) }
        }
        _ if config.is_none() => return None,
        _ => ResolvConf::parse(host),
    };
    file.add(config);
    Some(file.render())
}

#[derive(Debug, Default)]
struct ResolvConf {
    servers: Vec<String>,
    searches: Vec<String>,
    options: Vec<String>,
}

impl ResolvConf {
    fn parse(text: &str) -> Self {
        let mut file = ResolvConf::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => file.servers.extend(words.next().map(str::to_owned)),
                // The last such line wins.
                Some("search" | "domain") => {
                    file.searches = words.filter_map(normalize_search_domain).collect()
                }
                Some("options") => file.options.extend(words.map(str::to_owned)),
                _ => {}
            }
        }
        file
    }

    fn add(&mut self, config: Option<&PodDNSConfig>) {
        let Some(config) = config else { return };
        self.servers.extend(config.nameservers.iter().flatten().cloned());
        self.searches.extend(config.searches.iter().flatten().cloned());
        // An option replaces earlier ones with the same name.
        let mut named = std::collections::BTreeSet::new();
        let mut overrides = Vec::new();
        for option in config.options.iter().flatten().rev() {
            let name = option.name.as_deref().unwrap_or_default();
            if named.insert(name) {
                overrides.push(
                    non_empty(&option.value)
                        .map_or(name.to_owned(), |value| format!("{name}:{value}")),
                );
            }
        }
        self.options
            .retain(|existing| !named.contains(existing.split(':').next().unwrap_or_default()));
        self.options.extend(overrides.into_iter().rev());
    }

    fn render(mut self) -> String {
        for list in [&mut self.servers, &mut self.searches] {
            let mut seen = std::collections::BTreeSet::new();
            list.retain(|entry| seen.insert(entry.clone()));
        }
        self.servers.truncate(MAX_NAMESERVERS);
        self.searches.truncate(MAX_SEARCH_DOMAINS);
        while self.searches.iter().map(|domain| domain.len() + 1).sum::<usize>() > MAX_SEARCH_BYTES
        {
            self.searches.pop();
        }
        let mut text = String::new();
        if !self.searches.is_empty() {
            text.push_str(&format!("search {}\n", self.searches.join(" ")));
        }
        for server in &self.servers {
            text.push_str(&format!("nameserver {server}\n"));
        }
        if !self.options.is_empty() {
            text.push_str(&format!("options {}\n", self.options.join(" ")));
        }
        text
    }
}

/// Normalizes a search domain and drops `.`, which systemd-resolved writes when it has no domains.
/// With `CLUSTER_NDOTS`, musl would append it to external names and fail to resolve them
/// (kubernetes/kubernetes#112135).
fn normalize_search_domain(word: &str) -> Option<String> {
    let domain = word.strip_suffix('.').unwrap_or(word);
    (!domain.is_empty()).then(|| domain.to_owned())
}

/// A Pod's hostname and domain.
#[derive(Debug, PartialEq, Eq)]
pub struct PodNames {
    /// The kernel hostname.
    pub hostname: String,
    /// The domain part of the FQDN in `/etc/hosts`. Set only for Pods with a `subdomain`.
    pub domain: Option<String>,
}

/// Computes the Pod's hostname and domain.
///
/// # Errors
///
/// Fails if `setHostnameAsFQDN` yields a name that is too long for the kernel.
pub fn compute_pod_names(pod: &Pod, spec: &PodSpec, domain: &str) -> Result<PodNames, ConfigError> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    if let Some(hostname) = non_empty(&spec.hostname_override) {
        return Ok(PodNames { hostname: hostname.to_owned(), domain: None });
    }
    let hostname = truncate_hostname(non_empty(&spec.hostname).unwrap_or(name));
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let domain = non_empty(&spec.subdomain)
        .filter(|_| spec.host_network != Some(true))
        .map(|subdomain| format!("{subdomain}.{namespace}.svc.{domain}"));
    match domain {
        Some(domain) if spec.set_hostname_as_fqdn == Some(true) => {
            let full = format!("{hostname}.{domain}");
            if full.len() > MAX_HOSTNAME_BYTES {
                return Err(ConfigError(format!(
                    "failed to construct FQDN from pod hostname and cluster domain, FQDN {full} \
                     is too long ({MAX_HOSTNAME_BYTES} characters is the max, {} characters \
                     requested)",
                    full.len()
                )));
            }
            Ok(PodNames { hostname: full, domain: Some(domain) })
        }
        domain => Ok(PodNames { hostname, domain }),
    }
}

fn non_empty(text: &Option<String>) -> Option<&str> {
    text.as_deref().filter(|text| !text.is_empty())
}

/// Truncates a Pod name to a valid hostname.
fn truncate_hostname(name: &str) -> String {
    let truncated = name
        .char_indices()
        .take_while(|(offset, c)| offset + c.len_utf8() <= MAX_LABEL_BYTES)
        .map(|(_, c)| c)
        .collect::<String>();
    truncated.trim_end_matches(['-', '.']).to_owned()
}

/// Formats the Pod's `hostAliases` as lines for `/etc/hosts`.
pub fn format_host_aliases(spec: &PodSpec) -> Vec<String> {
    let aliases = spec.host_aliases.as_deref().unwrap_or_default();
    if aliases.is_empty() {
        return Vec::new();
    }
    let lines = aliases.iter().map(|alias| {
        format!("{}\t{}", alias.ip, alias.hostnames.as_deref().unwrap_or_default().join("\t"))
    });
    [String::new(), "# Entries added by HostAliases.".to_owned()].into_iter().chain(lines).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    const HOST: &str = "nameserver 192.0.2.1\nsearch corp.example\noptions timeout:3\n";

    fn pod(spec: Value) -> Pod {
        piecework_codec::from_value(
            json!({"metadata": {"name": "p", "namespace": "ns"}, "spec": spec}),
        )
        .unwrap()
    }

    #[test]
    fn default_policy_uses_the_cluster_if_no_server_of_the_host_is_reachable() {
        let cluster = ClusterDns {
            domain: "cluster.local".into(),
            server: std::net::Ipv4Addr::new(10, 4, 0, 1),
        };
        let pod = pod(json!({"dnsPolicy": "Default"}));
        assert_eq!(
            build_resolv_conf(&pod, Some(&cluster), "search corp.example\n").as_deref(),
            Some("search corp.example\nnameserver 10.4.0.1\n")
        );
    }

    #[test]
    fn applies_dns_policies() {
        let cluster = ClusterDns {
            domain: "cluster.local".into(),
            server: std::net::Ipv4Addr::new(10, 4, 0, 1),
        };
        let first = "search ns.svc.cluster.local svc.cluster.local cluster.local corp.example\n\
            nameserver 10.4.0.1\n\
            options ndots:5\n";
        let config = json!({
            "nameservers": ["192.0.2.9", "192.0.2.1"],
            "searches": ["a.example", "corp.example"],
            "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}],
        });
        let rows = [
            (json!({}), Some(first)),
            (json!({"dnsPolicy": "ClusterFirst"}), Some(first)),
            (json!({"dnsPolicy": "ClusterFirst", "hostNetwork": true}), None),
            (json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true}), Some(first)),
            (json!({"dnsPolicy": "Default"}), None),
            (
                json!({"dnsPolicy": "Default", "dnsConfig": config}),
                Some(
                    "search corp.example a.example\n\
                     nameserver 192.0.2.1\n\
                     nameserver 192.0.2.9\n\
                     options timeout:3 ndots:2 edns0\n",
                ),
            ),
            (
                json!({"dnsPolicy": "None", "dnsConfig": config}),
                Some(
                    "search a.example corp.example\n\
                     nameserver 192.0.2.9\n\
                     nameserver 192.0.2.1\n\
                     options ndots:2 edns0\n",
                ),
            ),
            (
                json!({
                    "dnsConfig": {
                        "options": [{"name": "ndots", "value": "1"}],
                        "nameservers": ["192.0.2.1", "192.0.2.2", "192.0.2.3"],
                    },
                }),
                Some(
                    "search ns.svc.cluster.local svc.cluster.local cluster.local corp.example\n\
                     nameserver 10.4.0.1\n\
                     nameserver 192.0.2.1\n\
                     nameserver 192.0.2.2\n\
                     options ndots:1\n",
                ),
            ),
        ];
        for (spec, expected) in rows {
            let pod = pod(spec.clone());
            assert_eq!(
                build_resolv_conf(&pod, Some(&cluster), HOST).as_deref(),
                expected,
                "{spec}"
            );
            for cluster in [Some(&cluster), None] {
                let matters =
                    build_resolv_conf(&pod, cluster, HOST) != build_resolv_conf(&pod, cluster, "");
                assert_eq!(
                    needs_host_resolv_conf(pod.spec.as_ref().unwrap(), cluster),
                    matters,
                    "{spec} {cluster:?}"
                );
            }
        }
        assert_eq!(
            build_resolv_conf(&pod(json!({})), None, HOST),
            None,
            "without cluster DNS, the host's resolvers are used"
        );
        // systemd-resolved's output on a host without domains, and a duplicated domain.
        let cluster_search = "search ns.svc.cluster.local svc.cluster.local cluster.local";
        for (host, more) in
            [("search .\n", ""), ("search corp.example. . corp.example\n", " corp.example")]
        {
            let expected =
                format!("{cluster_search}{more}\nnameserver 10.4.0.1\noptions ndots:5\n");
            assert_eq!(
                build_resolv_conf(&pod(json!({})), Some(&cluster), host),
                Some(expected),
                "{host}"
            );
        }
    }

    #[test]
    fn derives_hostname_and_domain() {
        let long = "a".repeat(70);
        let rows = [
            (json!({}), Ok(("p", None))),
            (json!({"hostname": "web"}), Ok(("web", None))),
            (json!({"hostname": ""}), Ok(("p", None))),
            (
                json!({"hostname": "web", "subdomain": "ring"}),
                Ok(("web", Some("ring.ns.svc.cluster.local"))),
            ),
            (json!({"subdomain": "ring"}), Ok(("p", Some("ring.ns.svc.cluster.local")))),
            (
                json!({"subdomain": "ring", "setHostnameAsFQDN": true}),
                Ok(("p.ring.ns.svc.cluster.local", Some("ring.ns.svc.cluster.local"))),
            ),
            (json!({"setHostnameAsFQDN": true}), Ok(("p", None))),
            (
                json!({"hostname": "w".repeat(50), "subdomain": "ring", "setHostnameAsFQDN": true}),
                Err("too long"),
            ),
            (
                json!({"hostname": "web", "hostnameOverride": "db.example.com"}),
                Ok(("db.example.com", None)),
            ),
            (json!({"hostname": long}), Ok((&long[..63], None))),
            (
                json!({"hostname": format!("{}-.{}", "a".repeat(61), "b".repeat(9))}),
                Ok((&long[..61], None)),
            ),
        ];
        for (spec, expected) in rows {
            let pod = pod(spec.clone());
            let actual = compute_pod_names(&pod, pod.spec.as_ref().unwrap(), "cluster.local");
            match expected {
                Ok((hostname, domain)) => {
                    assert_eq!(
                        actual,
                        Ok(PodNames {
                            hostname: hostname.into(),
                            domain: domain.map(str::to_owned)
                        }),
                        "{spec}"
                    );
                }
                Err(part) => assert!(actual.unwrap_err().0.contains(part), "{spec}"),
            }
        }
    }

    #[test]
    fn renders_host_aliases() {
        let spec = json!({
            "hostAliases": [{"ip": "192.0.2.7", "hostnames": ["foo", "bar"]}, {"ip": "192.0.2.8"}],
        });
        let lines = format_host_aliases(pod(spec).spec.as_ref().unwrap());
        assert_eq!(
            lines,
            ["", "# Entries added by HostAliases.", "192.0.2.7\tfoo\tbar", "192.0.2.8\t"]
        );
        assert_eq!(format_host_aliases(&PodSpec::default()), Vec::<String>::new());
    }
}
