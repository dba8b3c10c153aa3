//! Builds the Docker-link-style Service environment variables (`enableServiceLinks`).
//!
//! A container gets variables for the API server and for each Service in its namespace that has a
//! cluster IP.

use super::{
    API_SERVICE_PORT, ClusterNetwork,
    services::{ServiceKind, Services},
};

/// A Service as exposed in environment variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceLink {
    pub name: String,
    pub address: String,
    /// Name (may be empty), port, protocol (`TCP`); the first is the Service's main port.
    pub ports: Vec<(String, u16, String)>,
}

/// Returns the API server's link. `hostNetwork` Pods get its real address, because the Service
/// address works only from the Pod network.
pub fn build_api_link(network: &ClusterNetwork, host_network: bool) -> ServiceLink {
    let (address, port) = if host_network {
        let api = network.api_on_host();
        (api.ip().to_string(), api.port())
    } else {
        (network.api_service().to_string(), API_SERVICE_PORT)
    };
    ServiceLink {
        name: "kubernetes".into(),
        address,
        ports: vec![("https".into(), port, "TCP".into())],
    }
}

/// Returns links for the Services in `namespace` that have a cluster IP, except the API server's,
/// which is added separately.
pub fn build_namespace_links(services: &Services, namespace: &str) -> Vec<ServiceLink> {
    let in_namespace = services.iter().filter(|((candidate, name), _)| {
        candidate == namespace && (namespace, name.as_str()) != ("default", "kubernetes")
    });
    let links = in_namespace.filter_map(|((_, name), service)| {
        let ServiceKind::ClusterIp(address) = service.kind else { return None };
        let ports = service
            .ports
            .iter()
            .map(|port| (port.name.clone(), port.port, port.protocol.name().to_uppercase()));
        Some(ServiceLink {
            name: name.clone(),
            address: address.to_string(),
            ports: ports.collect(),
        })
    });
    links.collect()
}

/// Returns the environment variables of `links`, in order.
pub fn build_variables(links: &[ServiceLink]) -> Vec<(String, String)> {
    links.iter().flat_map(build_link_variables).collect()
}

fn build_link_variables(link: &ServiceLink) -> Vec<(String, String)> {
    let Some((_, first, _)) = link.ports.first() else { return Vec::new() };
    let name = to_env_name(&link.name);
    // An IPv6 address in a URL or before a port needs brackets.
    let host = if link.address.contains(':') {
        format!("[{}]", link.address)
    } else {
        link.address.clone()
    };
    let mut env = vec![
        (format!("{name}_SERVICE_HOST"), link.address.clone()),
        (format!("{name}_SERVICE_PORT"), first.to_string()),
    ];
    for (port_name, port, _) in link.ports.iter().filter(|(port_name, ..)| !port_name.is_empty()) {
        env.push((format!("{name}_SERVICE_PORT_{}", to_env_name(port_name)), port.to_string()));
    }
    for (index, (_, port, protocol)) in link.ports.iter().enumerate() {
        let url = format!("{}://{host}:{port}", protocol.to_lowercase());
        if index == 0 {
            env.push((format!("{name}_PORT"), url.clone()));
        }
        let prefix = format!("{name}_PORT_{port}_{}", protocol.to_uppercase());
        env.push((prefix.clone(), url));
        env.push((format!("{prefix}_PROTO"), protocol.to_lowercase()));
        env.push((format!("{prefix}_PORT"), port.to_string()));
        env.push((format!("{prefix}_ADDR"), link.address.clone()));
    }
    env
}

fn to_env_name(name: &str) -> String {
    name.to_uppercase().replace('-', "_")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn render(links: &[ServiceLink]) -> String {
        build_variables(links)
            .into_iter()
            .map(|(name, value)| format!("{name}={value}\n"))
            .collect()
    }

    #[test]
    fn api_server_variables() {
        let network = ClusterNetwork {
            api: "0.0.0.0:7443".parse().unwrap(),
            service_range: "10.96.0.0/12".parse().unwrap(),
            is_private: false,
        };
        assert_eq!(
            render(&[build_api_link(&network, false)]),
            "KUBERNETES_SERVICE_HOST=10.96.0.1\n\
             KUBERNETES_SERVICE_PORT=443\n\
             KUBERNETES_SERVICE_PORT_HTTPS=443\n\
             KUBERNETES_PORT=tcp://10.96.0.1:443\n\
             KUBERNETES_PORT_443_TCP=tcp://10.96.0.1:443\n\
             KUBERNETES_PORT_443_TCP_PROTO=tcp\n\
             KUBERNETES_PORT_443_TCP_PORT=443\n\
             KUBERNETES_PORT_443_TCP_ADDR=10.96.0.1\n"
        );
        assert!(
            render(&[build_api_link(&network, true)])
                .starts_with("KUBERNETES_SERVICE_HOST=127.0.0.1\nKUBERNETES_SERVICE_PORT=7443\n")
        );
    }

    #[test]
    fn links_only_cluster_ip_services_in_namespace() {
        use serde_json::json;

        use crate::network::services::tests::{from_json, service};
        let services = from_json(
            &[
                service("kubernetes", json!({"clusterIP": "10.96.0.1", "ports": [{"port": 443}]})),
                service(
                    "web",
                    json!({"clusterIP": "10.96.0.9", "ports": [{"port": 80, "name": "http"}]}),
                ),
                service("ring", json!({"clusterIP": "None"})),
            ],
            &[],
        );
        let web = ServiceLink {
            name: "web".into(),
            address: "10.96.0.9".into(),
            ports: vec![("http".into(), 80, "TCP".into())],
        };
        assert_eq!(build_namespace_links(&services, "default"), [web]);
        assert_eq!(build_namespace_links(&services, "other"), []);
    }

    #[test]
    fn multi_port_service_variables() {
        let link = ServiceLink {
            name: "my-queue".into(),
            address: "10.96.0.9".into(),
            ports: vec![(String::new(), 6379, "TCP".into()), ("dns-udp".into(), 53, "UDP".into())],
        };
        assert_eq!(
            render(&[link]),
            "MY_QUEUE_SERVICE_HOST=10.96.0.9\n\
             MY_QUEUE_SERVICE_PORT=6379\n\
             MY_QUEUE_SERVICE_PORT_DNS_UDP=53\n\
             MY_QUEUE_PORT=tcp://10.96.0.9:6379\n\
             MY_QUEUE_PORT_6379_TCP=tcp://10.96.0.9:6379\n\
             MY_QUEUE_PORT_6379_TCP_PROTO=tcp\n\
             MY_QUEUE_PORT_6379_TCP_PORT=6379\n\
             MY_QUEUE_PORT_6379_TCP_ADDR=10.96.0.9\n\
             MY_QUEUE_PORT_53_UDP=udp://10.96.0.9:53\n\
             MY_QUEUE_PORT_53_UDP_PROTO=udp\n\
             MY_QUEUE_PORT_53_UDP_PORT=53\n\
             MY_QUEUE_PORT_53_UDP_ADDR=10.96.0.9\n"
        );
        assert_eq!(
            render(&[ServiceLink { name: "x".into(), address: "10.96.0.9".into(), ports: vec![] }]),
            ""
        );
    }
}
