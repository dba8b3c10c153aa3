//! Generates the `nft -f` scripts that maintain a data directory's nftables table.
//!
//! Each script is one transaction on that table only. Pod traffic is matched by its bridge, so
//! several servers on a host can use the same Service IPs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    net::{Ipv4Addr, SocketAddrV4},
};

use super::subnet::Subnet;
use crate::forwarding::{Forwarding, HostPort, LocalTraffic, Protocol, ServiceAddress};

/// The table, bridge and subnet that the rules apply to.
#[derive(Debug, Clone, Copy)]
pub struct RuleTarget<'a> {
    pub table: &'a str,
    pub bridge: &'a str,
    pub subnet: Subnet,
}

/// Session affinity entries per endpoint. Further clients get a random endpoint. The limit protects
/// kernel memory from Pods that spoof addresses.
const MAX_AFFINITY_CLIENTS: usize = 4096;

/// The last chain that `build_install_script` creates. If it exists, the table is complete.
pub const LAST_CHAIN: &str = "redirects";

/// Returns a script that creates or replaces the table.
pub fn build_install_script(target: RuleTarget<'_>, forwarding: &Forwarding) -> String {
    let RuleTarget { table, bridge, subnet } = target;
    let network = format!("{}/{}", subnet.network, subnet.prefix);
    let gateway = subnet.gateway();
    let (incoming, outgoing) = match forwarding.is_private {
        true => (format!("iifname \"{bridge}\" "), format!("ip daddr {gateway} ")),
        false => Default::default(),
    };
    // Notes on the rules:
    //
    // - The table is added first so that the deletion always succeeds.
    // - DNS on the bridge address takes precedence over a host port 53.
    // - Pod-to-Pod traffic is routed through the host to reverse Service DNAT, so ICMP redirects to
    //   the direct path are dropped.
    // - Node port traffic sent on to another node is masqueraded, so that replies return through
    //   this one.
    // - Local-only traffic without endpoints is dropped after NAT, because another agent on the
    //   host may have an endpoint for it.
    // - `segments` clamps the TCP MSS. The uplink's MTU may be below the bridge's (clouds, VPNs),
    //   and some networks silently drop oversized packets.
    let base = format!(
        r#"add table ip {table}
delete table ip {table}
add table ip {table}
add map ip {table} services {{ type ipv4_addr . inet_proto . inet_service : verdict; }}
add map ip {table} host_ports {{ type inet_proto . inet_service : ipv4_addr . inet_service; }}
add map ip {table} host_ports_at {{ type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service; }}
add map ip {table} node_ports {{ type inet_proto . inet_service : verdict; }}
add map ip {table} from_outside {{ type inet_proto . inet_service : verdict; }}
add set ip {table} from_host {{ type ipv4_addr . inet_proto . inet_service; }}
add set ip {table} unanswered {{ type inet_proto . inet_service; }}
add set ip {table} behind_node_ports {{ type ipv4_addr; }}
add set ip {table} itself {{ type ipv4_addr . ipv4_addr; }}
add set ip {table} pod_networks {{ type ipv4_addr; flags interval; }}
add chain ip {table} to_host
add rule ip {table} to_host ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport 53 return
add rule ip {table} to_host meta l4proto {{ tcp, udp, sctp }} dnat ip addr . port to ip daddr . meta l4proto . th dport map @host_ports_at
add rule ip {table} to_host ip daddr != 127.0.0.0/8 meta l4proto {{ tcp, udp, sctp }} dnat ip addr . port to meta l4proto . th dport map @host_ports
add rule ip {table} to_host ip daddr != 127.0.0.0/8 iifname != "{bridge}" fib saddr type != local meta l4proto . th dport vmap @from_outside
add rule ip {table} to_host ip daddr != 127.0.0.0/8 meta l4proto . th dport vmap @node_ports
add chain ip {table} prerouting {{ type nat hook prerouting priority -100; policy accept; }}
add rule ip {table} prerouting iifname "{bridge}" ip daddr . meta l4proto . th dport vmap @services
add rule ip {table} prerouting {incoming}fib daddr type local jump to_host
add chain ip {table} output {{ type nat hook output priority -100; policy accept; }}
add rule ip {table} output ip daddr {gateway} ip daddr . meta l4proto . th dport vmap @services
add rule ip {table} output ip daddr . meta l4proto . th dport @from_host ip daddr . meta l4proto . th dport vmap @services
add rule ip {table} output {outgoing}fib daddr type local jump to_host
add chain ip {table} postrouting {{ type nat hook postrouting priority 100; policy accept; }}
add rule ip {table} postrouting oifname != "lo" ip saddr . ip daddr @itself masquerade
add rule ip {table} postrouting ip saddr {network} ip daddr @pod_networks return
add rule ip {table} postrouting ip saddr {network} oifname != "{bridge}" masquerade
add rule ip {table} postrouting ip saddr != {network} oifname != {{ "lo", "{bridge}" }} ct status dnat ip daddr @behind_node_ports masquerade
add chain ip {table} refused {{ type filter hook prerouting priority -90; policy accept; }}
add chain ip {table} no_endpoints {{ type filter hook output priority -90; policy accept; }}
add rule ip {table} no_endpoints ip daddr . meta l4proto . th dport @from_host reject
add chain ip {table} unanswered {{ type filter hook prerouting priority -90; policy accept; }}
add rule ip {table} unanswered iifname != "{bridge}" ct state new fib saddr type != local fib daddr type local meta l4proto . th dport @unanswered drop
add chain ip {table} segments {{ type filter hook forward priority 0; policy accept; }}
add rule ip {table} segments iifname "{bridge}" tcp flags syn tcp option maxseg size set rt mtu
add chain ip {table} {LAST_CHAIN} {{ type filter hook output priority 0; policy accept; }}
add rule ip {table} {LAST_CHAIN} oifname "{bridge}" icmp type redirect drop
"#
    );
    base + &build_update_script(target, &Forwarding::default(), forwarding)
}

/// Returns a script that changes the table from `old` to `new`. It is empty if nothing differs.
pub fn build_update_script(target: RuleTarget<'_>, old: &Forwarding, new: &Forwarding) -> String {
    let mut script = NftScript { table: target.table, text: String::new() };
    if old.service_range != new.service_range {
        script.push_line(format_args!("flush chain ip {} refused", target.table));
        if let Some(range) = new.service_range {
            let prefix = format!(
                "add rule ip {} refused iifname \"{}\" ip daddr {range}",
                target.table, target.bridge
            );
            script.push_line(format_args!("{prefix} meta l4proto tcp reject with tcp reset"));
            script.push_line(format_args!("{prefix} reject with icmp type port-unreachable"));
        }
    }
    // Delete verdicts before their target chains, and add them after.
    let old_verdicts = build_verdicts(old);
    let new_verdicts = build_verdicts(new);
    script.change_verdicts("delete", &old_verdicts, &new_verdicts);
    let before = build_endpoint_chains(old);
    let after = build_endpoint_chains(new);
    for (chain, spec) in before.iter().filter(|(chain, _)| !after.contains_key(*chain)) {
        script.remove_chain(chain, spec);
    }
    for (chain, spec) in &after {
        let before = before.get(chain);
        if before != Some(spec) {
            script.set_chain(chain, before, spec);
        }
    }
    script.change_verdicts("add", &new_verdicts, &old_verdicts);
    script.replace_elements(
        "unanswered",
        &collect_dropped_node_ports(old),
        &collect_dropped_node_ports(new),
        |(protocol, port)| format!("{} . {port}", protocol.name()),
    );
    script.replace_elements(
        "behind_node_ports",
        &collect_masqueraded_endpoints(old),
        &collect_masqueraded_endpoints(new),
        ToString::to_string,
    );
    script.replace_elements(
        "itself",
        &collect_hairpin_addresses(old),
        &collect_hairpin_addresses(new),
        |address| format!("{address} . {address}"),
    );
    script.replace_elements("from_host", &old.from_host, &new.from_host, |service| {
        format!("{} . {} . {}", service.address, service.protocol.name(), service.port)
    });
    script.replace_elements(
        "pod_networks",
        &old.pod_networks,
        &new.pod_networks,
        ToString::to_string,
    );
    script.replace_host_ports(&old.host_ports, &new.host_ports);
    script.text
}

/// Returns the Pods that can reach themselves through a Service or host port. Such connections are
/// masqueraded.
fn collect_hairpin_addresses(forwarding: &Forwarding) -> BTreeSet<Ipv4Addr> {
    let behind_services = forwarding.services.values().flat_map(|backends| &backends.endpoints);
    behind_services.chain(forwarding.host_ports.values()).map(|endpoint| *endpoint.ip()).collect()
}

/// Returns the endpoints for which external node port traffic is masqueraded.
///
/// A local traffic policy preserves the client address, unless the Pod uses CNI networking and is
/// also behind another node port.
fn collect_masqueraded_endpoints(forwarding: &Forwarding) -> BTreeSet<Ipv4Addr> {
    let mut addresses = BTreeSet::new();
    for service in forwarding.node_ports.values() {
        let local = find_external_local_policy(forwarding, service)
            .map(|policy| policy.endpoints.as_slice())
            .unwrap_or_default();
        let endpoints =
            forwarding.services.get(service).into_iter().flat_map(|backends| &backends.endpoints);
        addresses.extend(
            endpoints.filter(|endpoint| !local.contains(endpoint)).map(|endpoint| *endpoint.ip()),
        );
    }
    addresses
}

/// Returns the Service's local traffic policy if it applies to external clients.
fn find_external_local_policy<'a>(
    forwarding: &'a Forwarding,
    service: &ServiceAddress,
) -> Option<&'a LocalTraffic> {
    forwarding.local_traffic.get(service).filter(|policy| policy.from_outside)
}

/// Returns the node ports that drop external traffic because they have no local endpoint.
fn collect_dropped_node_ports(forwarding: &Forwarding) -> BTreeSet<(Protocol, u16)> {
    let has_no_local_endpoint = |service: &ServiceAddress| {
        find_external_local_policy(forwarding, service)
            .is_some_and(|policy| policy.endpoints.is_empty())
    };
    forwarding
        .node_ports
        .iter()
        .filter(|(_, service)| has_no_local_endpoint(service))
        .map(|(port, _)| *port)
        .collect()
}

/// A chain that selects an endpoint.
#[derive(PartialEq, Eq)]
struct EndpointChain<'a> {
    protocol: Protocol,
    /// Never empty.
    endpoints: &'a [SocketAddrV4],
    affinity_seconds: Option<u32>,
}

/// Returns the endpoint selection chains by name.
fn build_endpoint_chains(forwarding: &Forwarding) -> BTreeMap<String, EndpointChain<'_>> {
    let mut chains = BTreeMap::new();
    for (service, backends) in &forwarding.services {
        let local = forwarding
            .local_traffic
            .get(service)
            .map(|policy| (local_chain_name(service), policy.endpoints.as_slice()));
        for (chain, endpoints) in
            local.into_iter().chain([(chain_name(service), backends.endpoints.as_slice())])
        {
            if !endpoints.is_empty() {
                chains.insert(
                    chain,
                    EndpointChain {
                        protocol: service.protocol,
                        endpoints,
                        affinity_seconds: backends.affinity_seconds,
                    },
                );
            }
        }
    }
    chains
}

/// Returns the verdict map elements, each prefixed with its map's name.
fn build_verdicts(forwarding: &Forwarding) -> BTreeSet<String> {
    let mut elements = BTreeSet::new();
    // Services without endpoints fall through to the reject rule.
    for (service, _) in
        forwarding.services.iter().filter(|(_, backends)| !backends.endpoints.is_empty())
    {
        let verdict = match forwarding.local_traffic.get(service).filter(|policy| policy.from_pods)
        {
            Some(policy) if policy.endpoints.is_empty() => "drop".to_owned(),
            Some(_) => format!("goto {}", local_chain_name(service)),
            None => format!("goto {}", chain_name(service)),
        };
        elements.insert(format!(
            "services {{ {} . {} . {} : {verdict} }}",
            service.address,
            service.protocol.name(),
            service.port
        ));
    }
    for ((protocol, port), service) in &forwarding.node_ports {
        let port = format!("{} . {port}", protocol.name());
        elements.insert(format!("node_ports {{ {port} : goto {} }}", chain_name(service)));
        if let Some(policy) = find_external_local_policy(forwarding, service) {
            let verdict = if policy.endpoints.is_empty() {
                "return".to_owned()
            } else {
                format!("goto {}", local_chain_name(service))
            };
            elements.insert(format!("from_outside {{ {port} : {verdict} }}"));
        }
    }
    elements
}

struct NftScript<'a> {
    table: &'a str,
    text: String,
}

impl NftScript<'_> {
    fn push_line(&mut self, line: std::fmt::Arguments<'_>) {
        // Writing into a String cannot fail.
        let _ = writeln!(self.text, "{line}");
    }

    fn set_chain(
        &mut self,
        chain: &str,
        before: Option<&EndpointChain<'_>>,
        spec: &EndpointChain<'_>,
    ) {
        let table = self.table;
        let protocol = spec.protocol.name();
        self.push_line(format_args!("add chain ip {table} {chain}"));
        self.push_line(format_args!("flush chain ip {table} {chain}"));
        let kept = if spec.affinity_seconds.is_some() { spec.endpoints } else { &[] };
        if let Some(before) = before {
            self.remove_affinity(chain, before, kept);
        }
        match (spec.affinity_seconds, spec.endpoints) {
            (Some(seconds), endpoints) => {
                for endpoint in endpoints {
                    let affinity = affinity_name(chain, *endpoint);
                    self.push_line(format_args!(
                        "add set ip {table} {affinity} {{ type ipv4_addr; size {MAX_AFFINITY_CLIENTS}; flags dynamic, timeout; }}"
                    ));
                    self.push_line(format_args!("add chain ip {table} {affinity}"));
                    self.push_line(format_args!("flush chain ip {table} {affinity}"));
                    // Use separate rules, so that new clients are still forwarded when the set is
                    // full.
                    self.push_line(format_args!(
                        "add rule ip {table} {affinity} update @{affinity} {{ ip saddr timeout {seconds}s }}"
                    ));
                    self.push_line(format_args!(
                        "add rule ip {table} {affinity} meta l4proto {protocol} dnat to {endpoint}"
                    ));
                    self.push_line(format_args!(
                        "add rule ip {table} {chain} ip saddr @{affinity} goto {affinity}"
                    ));
                }
                let targets = format_indexed_map(
                    endpoints
                        .iter()
                        .map(|endpoint| format!("goto {}", affinity_name(chain, *endpoint))),
                );
                self.push_line(format_args!(
                    "add rule ip {table} {chain} numgen random mod {} vmap {{ {targets} }}",
                    endpoints.len()
                ));
            }
            (None, [endpoint]) => self.push_line(format_args!(
                "add rule ip {table} {chain} meta l4proto {protocol} dnat to {endpoint}"
            )),
            (None, endpoints) => {
                let targets = format_indexed_map(
                    endpoints
                        .iter()
                        .map(|endpoint| format!("{} . {}", endpoint.ip(), endpoint.port())),
                );
                self.push_line(format_args!(
                    "add rule ip {table} {chain} meta l4proto {protocol} dnat ip addr . port to numgen random mod {} map {{ {targets} }}",
                    endpoints.len()
                ));
            }
        }
    }

    fn remove_chain(&mut self, chain: &str, spec: &EndpointChain<'_>) {
        let table = self.table;
        self.push_line(format_args!("flush chain ip {table} {chain}"));
        self.push_line(format_args!("delete chain ip {table} {chain}"));
        self.remove_affinity(chain, spec, &[]);
    }

    /// Deletes the affinity sets and chains of endpoints that are not in `kept`.
    fn remove_affinity(&mut self, chain: &str, spec: &EndpointChain<'_>, kept: &[SocketAddrV4]) {
        if spec.affinity_seconds.is_none() {
            return;
        }
        for endpoint in spec.endpoints.iter().filter(|endpoint| !kept.contains(endpoint)) {
            let table = self.table;
            let affinity = affinity_name(chain, *endpoint);
            self.push_line(format_args!("flush chain ip {table} {affinity}"));
            self.push_line(format_args!("delete chain ip {table} {affinity}"));
            self.push_line(format_args!("delete set ip {table} {affinity}"));
        }
    }

    fn replace_elements<T: Ord>(
        &mut self,
        set: &str,
        old: &BTreeSet<T>,
        new: &BTreeSet<T>,
        format_element: impl Fn(&T) -> String,
    ) {
        for (verb, source, except) in [("delete", old, new), ("add", new, old)] {
            let elements: Vec<String> = source.difference(except).map(&format_element).collect();
            if !elements.is_empty() {
                let table = self.table;
                self.push_line(format_args!(
                    "{verb} element ip {table} {set} {{ {} }}",
                    elements.join(", ")
                ));
            }
        }
    }

    fn change_verdicts(
        &mut self,
        verb: &str,
        elements: &BTreeSet<String>,
        except: &BTreeSet<String>,
    ) {
        let table = self.table;
        elements.difference(except).for_each(|element| {
            self.push_line(format_args!("{verb} element ip {table} {element}"))
        });
    }

    fn replace_host_ports(
        &mut self,
        old: &BTreeMap<HostPort, SocketAddrV4>,
        new: &BTreeMap<HostPort, SocketAddrV4>,
    ) {
        for (verb, source, except) in [("delete", old, new), ("add", new, old)] {
            for (port, target) in
                source.iter().filter(|(port, target)| except.get(port) != Some(target))
            {
                let key = format!(
                    "{} . {} : {} . {}",
                    port.protocol.name(),
                    port.port,
                    target.ip(),
                    target.port()
                );
                let table = self.table;
                match port.address {
                    None => self.push_line(format_args!(
                        "{verb} element ip {table} host_ports {{ {key} }}"
                    )),
                    Some(address) => self.push_line(format_args!(
                        "{verb} element ip {table} host_ports_at {{ {address} . {key} }}"
                    )),
                }
            }
        }
    }
}

/// Names the chain that selects among all endpoints.
fn chain_name(service: &ServiceAddress) -> String {
    format!("{}_{}_{}", service.protocol.name(), service.address, service.port)
}

/// Names the chain that selects among node-local endpoints.
fn local_chain_name(service: &ServiceAddress) -> String {
    format!("{}_here", chain_name(service))
}

/// Names an endpoint's affinity chain and its set of clients.
fn affinity_name(chain: &str, endpoint: SocketAddrV4) -> String {
    format!("{chain}_{}_{}", endpoint.ip(), endpoint.port())
}

fn format_indexed_map(targets: impl Iterator<Item = String>) -> String {
    targets
        .enumerate()
        .map(|(index, target)| format!("{index} : {target}"))
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::forwarding::ServiceBackends;

    const TARGET: RuleTarget<'static> = RuleTarget {
        table: "piecework_a",
        bridge: "pwab",
        subnet: Subnet { network: Ipv4Addr::new(10, 4, 8, 0), prefix: 22 },
    };

    /// Builds a fixture. A Service is `protocol address port [affinity_seconds] : endpoint ...` and
    /// a host port is `protocol address port target`.
    fn forwarding(services: &[&str], host_ports: &[&str]) -> Forwarding {
        let protocol = |text: &str| if text == "udp" { Protocol::Udp } else { Protocol::Tcp };
        let mut config = Forwarding::default();
        for line in services {
            let (key, endpoints) = line.split_once(':').unwrap();
            let key: Vec<&str> = key.split_whitespace().collect();
            let service = ServiceAddress {
                protocol: protocol(key[0]),
                address: key[1].parse().unwrap(),
                port: key[2].parse().unwrap(),
            };
            let affinity_seconds = key.get(3).map(|text| text.parse().unwrap());
            let endpoints =
                endpoints.split_whitespace().map(|text| text.parse().unwrap()).collect();
            config.services.insert(service, ServiceBackends { endpoints, affinity_seconds });
        }
        for line in host_ports {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let address = (fields[1] != "*").then(|| fields[1].parse().unwrap());
            let port = HostPort {
                protocol: protocol(fields[0]),
                address,
                port: fields[2].parse().unwrap(),
            };
            config.host_ports.insert(port, fields[3].parse().unwrap());
        }
        config
    }

    #[test]
    fn uses_own_table_and_masquerades_only_egress() {
        let text = build_install_script(TARGET, &Forwarding::default());
        assert!(text.contains("ip saddr 10.4.8.0/22 oifname != \"pwab\" masquerade"));
        assert!(
            text.lines().all(|line| line.contains(" ip piecework_a")),
            "only our own table: {text}"
        );
        // At startup, the agent treats the table as complete if this chain exists.
        let chains: Vec<&str> = text.lines().filter(|line| line.starts_with("add chain")).collect();
        assert!(
            chains.last().is_some_and(|line| line.contains(&format!(" {LAST_CHAIN} "))),
            "{text}"
        );
    }

    #[test]
    fn clamps_mss_to_route_mtu() {
        let text = build_install_script(TARGET, &Forwarding::default());
        let rule = r#"add rule ip piecework_a segments iifname "pwab" tcp flags syn tcp option maxseg size set rt mtu"#;
        assert!(text.lines().any(|line| line == rule), "{text}");
        // The egress route is known only in the forward hook.
        assert!(
            text.contains("add chain ip piecework_a segments { type filter hook forward "),
            "{text}"
        );
    }

    #[test]
    fn update_emits_only_differences() {
        let one = forwarding(&["tcp 10.96.0.5 80 : 10.4.8.2:8080"], &[]);
        let two = forwarding(&["tcp 10.96.0.5 80 : 10.4.8.2:8080 10.4.8.3:8080"], &[]);
        let none = forwarding(&["tcp 10.96.0.5 80 :"], &[]);
        let sticky = forwarding(&["udp 10.96.0.5 53 60 : 10.4.8.2:53 10.4.8.3:53"], &[]);
        let less_sticky = forwarding(&["udp 10.96.0.5 53 60 : 10.4.8.3:53"], &[]);
        let port = forwarding(&[], &["tcp * 8080 10.4.8.2:80", "udp 192.0.2.1 53 10.4.8.2:53"]);
        let moved = forwarding(&[], &["tcp * 8080 10.4.8.3:80", "udp 192.0.2.1 53 10.4.8.2:53"]);
        let nothing = Forwarding::default();
        let rows: [(&Forwarding, &Forwarding, &[&str]); 12] = [
            (&one, &one, &[]),
            (&nothing, &none, &[]),
            (&none, &nothing, &[]),
            (
                &nothing,
                &one,
                &[
                    "add chain tcp_10.96.0.5_80",
                    "flush chain tcp_10.96.0.5_80",
                    "add rule tcp_10.96.0.5_80 meta l4proto tcp dnat to 10.4.8.2:8080",
                    "add element services { 10.96.0.5 . tcp . 80 : goto tcp_10.96.0.5_80 }",
                    "add element itself { 10.4.8.2 . 10.4.8.2 }",
                ],
            ),
            (
                &one,
                &two,
                &[
                    "add chain tcp_10.96.0.5_80",
                    "flush chain tcp_10.96.0.5_80",
                    "add rule tcp_10.96.0.5_80 meta l4proto tcp dnat ip addr . port to numgen \
                     random mod 2 map { 0 : 10.4.8.2 . 8080, 1 : 10.4.8.3 . 8080 }",
                    "add element itself { 10.4.8.3 . 10.4.8.3 }",
                ],
            ),
            (
                &one,
                &none,
                &[
                    "delete element services { 10.96.0.5 . tcp . 80 : goto tcp_10.96.0.5_80 }",
                    "flush chain tcp_10.96.0.5_80",
                    "delete chain tcp_10.96.0.5_80",
                    "delete element itself { 10.4.8.2 . 10.4.8.2 }",
                ],
            ),
            (
                &nothing,
                &less_sticky,
                &[
                    "add chain udp_10.96.0.5_53",
                    "flush chain udp_10.96.0.5_53",
                    "add set udp_10.96.0.5_53_10.4.8.3_53 { type ipv4_addr; size 4096; \
                     flags dynamic, timeout; }",
                    "add chain udp_10.96.0.5_53_10.4.8.3_53",
                    "flush chain udp_10.96.0.5_53_10.4.8.3_53",
                    "add rule udp_10.96.0.5_53_10.4.8.3_53 update @udp_10.96.0.5_53_10.4.8.3_53 { \
                     ip saddr timeout 60s }",
                    "add rule udp_10.96.0.5_53_10.4.8.3_53 meta l4proto udp dnat to 10.4.8.3:53",
                    "add rule udp_10.96.0.5_53 ip saddr @udp_10.96.0.5_53_10.4.8.3_53 goto \
                     udp_10.96.0.5_53_10.4.8.3_53",
                    "add rule udp_10.96.0.5_53 numgen random mod 1 vmap { 0 : goto \
                     udp_10.96.0.5_53_10.4.8.3_53 }",
                    "add element services { 10.96.0.5 . udp . 53 : goto udp_10.96.0.5_53 }",
                    "add element itself { 10.4.8.3 . 10.4.8.3 }",
                ],
            ),
            (
                &sticky,
                &less_sticky,
                &[
                    "add chain udp_10.96.0.5_53",
                    "flush chain udp_10.96.0.5_53",
                    "flush chain udp_10.96.0.5_53_10.4.8.2_53",
                    "delete chain udp_10.96.0.5_53_10.4.8.2_53",
                    "delete set udp_10.96.0.5_53_10.4.8.2_53",
                    "add set udp_10.96.0.5_53_10.4.8.3_53 { type ipv4_addr; size 4096; \
                     flags dynamic, timeout; }",
                    "add chain udp_10.96.0.5_53_10.4.8.3_53",
                    "flush chain udp_10.96.0.5_53_10.4.8.3_53",
                    "add rule udp_10.96.0.5_53_10.4.8.3_53 update @udp_10.96.0.5_53_10.4.8.3_53 { \
                     ip saddr timeout 60s }",
                    "add rule udp_10.96.0.5_53_10.4.8.3_53 meta l4proto udp dnat to 10.4.8.3:53",
                    "add rule udp_10.96.0.5_53 ip saddr @udp_10.96.0.5_53_10.4.8.3_53 goto \
                     udp_10.96.0.5_53_10.4.8.3_53",
                    "add rule udp_10.96.0.5_53 numgen random mod 1 vmap { 0 : goto \
                     udp_10.96.0.5_53_10.4.8.3_53 }",
                    "delete element itself { 10.4.8.2 . 10.4.8.2 }",
                ],
            ),
            (
                &less_sticky,
                &nothing,
                &[
                    "delete element services { 10.96.0.5 . udp . 53 : goto udp_10.96.0.5_53 }",
                    "flush chain udp_10.96.0.5_53",
                    "delete chain udp_10.96.0.5_53",
                    "flush chain udp_10.96.0.5_53_10.4.8.3_53",
                    "delete chain udp_10.96.0.5_53_10.4.8.3_53",
                    "delete set udp_10.96.0.5_53_10.4.8.3_53",
                    "delete element itself { 10.4.8.3 . 10.4.8.3 }",
                ],
            ),
            (
                &nothing,
                &port,
                &[
                    "add element itself { 10.4.8.2 . 10.4.8.2 }",
                    "add element host_ports { tcp . 8080 : 10.4.8.2 . 80 }",
                    "add element host_ports_at { 192.0.2.1 . udp . 53 : 10.4.8.2 . 53 }",
                ],
            ),
            (
                &port,
                &moved,
                &[
                    "add element itself { 10.4.8.3 . 10.4.8.3 }",
                    "delete element host_ports { tcp . 8080 : 10.4.8.2 . 80 }",
                    "add element host_ports { tcp . 8080 : 10.4.8.3 . 80 }",
                ],
            ),
            (&moved, &moved, &[]),
        ];
        for (index, (old, new, expected)) in rows.into_iter().enumerate() {
            let text = build_update_script(TARGET, old, new);
            let lines: Vec<String> =
                text.lines().map(|line| line.replace(" ip piecework_a", "")).collect();
            assert_eq!(lines, expected, "row {index}");
        }
    }

    #[test]
    fn node_ports_never_reference_missing_chains() {
        let mut config = forwarding(&["tcp 10.96.0.5 80 : 10.4.8.2:8080"], &[]);
        config.node_ports =
            config.services.keys().map(|service| ((Protocol::Tcp, 30_080), *service)).collect();
        let element = "element ip piecework_a node_ports { tcp . 30080 : goto tcp_10.96.0.5_80 }";
        let line_index =
            |text: &str, line: &str| text.lines().position(|candidate| candidate.starts_with(line));
        let added = build_update_script(TARGET, &Forwarding::default(), &config);
        assert!(
            line_index(&added, "add chain").unwrap()
                < line_index(&added, &format!("add {element}")).unwrap(),
            "{added}"
        );
        assert!(
            added.contains("add element ip piecework_a behind_node_ports { 10.4.8.2 }"),
            "{added}"
        );
        let removed = build_update_script(TARGET, &config, &Forwarding::default());
        assert!(
            line_index(&removed, &format!("delete {element}")).unwrap()
                < line_index(&removed, "delete chain").unwrap(),
            "{removed}"
        );
        assert_eq!(build_update_script(TARGET, &config, &config), "");
    }

    #[test]
    fn applies_local_traffic_policies() {
        let service = ServiceAddress {
            protocol: Protocol::Tcp,
            address: Ipv4Addr::new(10, 96, 0, 5),
            port: 80,
        };
        let policy = |local: &[&str], from_pods: bool, from_outside: bool| {
            let mut config = forwarding(&["tcp 10.96.0.5 80 : 10.4.8.2:8080 10.4.12.2:8080"], &[]);
            config.node_ports.insert((Protocol::Tcp, 30_080), service);
            let endpoints = local.iter().map(|endpoint| endpoint.parse().unwrap()).collect();
            config
                .local_traffic
                .insert(service, LocalTraffic { endpoints, from_pods, from_outside });
            config
        };
        let local = "add rule tcp_10.96.0.5_80_here meta l4proto tcp dnat to 10.4.8.2:8080";
        let all_endpoints = "add element node_ports { tcp . 30080 : goto tcp_10.96.0.5_80 }";
        let rows: [(Forwarding, &[&str]); 4] = [
            (
                policy(&["10.4.8.2:8080"], true, false),
                &[
                    local,
                    all_endpoints,
                    "add element services { 10.96.0.5 . tcp . 80 : goto tcp_10.96.0.5_80_here }",
                    "add element behind_node_ports { 10.4.8.2, 10.4.12.2 }",
                ],
            ),
            (
                policy(&["10.4.8.2:8080"], false, true),
                &[
                    local,
                    "add element from_outside { tcp . 30080 : goto tcp_10.96.0.5_80_here }",
                    all_endpoints,
                    "add element services { 10.96.0.5 . tcp . 80 : goto tcp_10.96.0.5_80 }",
                    "add element behind_node_ports { 10.4.12.2 }",
                ],
            ),
            (
                policy(&[], true, false),
                &[
                    all_endpoints,
                    "add element services { 10.96.0.5 . tcp . 80 : drop }",
                    "add element behind_node_ports { 10.4.8.2, 10.4.12.2 }",
                ],
            ),
            (
                policy(&[], false, true),
                &[
                    "add element from_outside { tcp . 30080 : return }",
                    all_endpoints,
                    "add element services { 10.96.0.5 . tcp . 80 : goto tcp_10.96.0.5_80 }",
                    "add element unanswered { tcp . 30080 }",
                    "add element behind_node_ports { 10.4.8.2, 10.4.12.2 }",
                ],
            ),
        ];
        for (index, (config, expected)) in rows.iter().enumerate() {
            let text = build_update_script(TARGET, &Forwarding::default(), config)
                .replace(" ip piecework_a", "");
            let is_relevant = |line: &&str| {
                line.starts_with("add element")
                    || line.starts_with("add rule tcp_10.96.0.5_80_here")
            };
            let lines: Vec<&str> = text
                .lines()
                .filter(is_relevant)
                .filter(|line| !line.contains(" itself "))
                .collect();
            assert_eq!(lines, *expected, "row {index}");
            // Everything that was added is removed again.
            let removed = build_update_script(TARGET, config, &Forwarding::default());
            assert_eq!(
                text.matches("add chain").count(),
                removed.matches("delete chain").count(),
                "row {index}: {removed}"
            );
            assert_eq!(
                text.matches("add element").count(),
                removed.matches("delete element").count(),
                "row {index}: {removed}"
            );
        }
        // Losing the last local endpoint switches to dropping in one transaction.
        let one = &rows[1].0;
        let none = &rows[3].0;
        let text = build_update_script(TARGET, one, none).replace(" ip piecework_a", "");
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines,
            [
                "delete element from_outside { tcp . 30080 : goto tcp_10.96.0.5_80_here }",
                "flush chain tcp_10.96.0.5_80_here",
                "delete chain tcp_10.96.0.5_80_here",
                "add element from_outside { tcp . 30080 : return }",
                "add element unanswered { tcp . 30080 }",
                "add element behind_node_ports { 10.4.8.2 }",
            ]
        );
    }

    #[test]
    fn rejects_unmatched_service_addresses() {
        let forwarding =
            Forwarding { service_range: "10.96.0.0/12".parse().ok(), ..Forwarding::default() };
        let text = build_update_script(TARGET, &Forwarding::default(), &forwarding);
        assert!(
            text.contains(
                r#"refused iifname "pwab" ip daddr 10.96.0.0/12 meta l4proto tcp reject with tcp reset"#
            ),
            "{text}"
        );
        assert_eq!(
            build_update_script(TARGET, &forwarding, &Forwarding::default()),
            "flush chain ip piecework_a refused\n"
        );
    }
}
