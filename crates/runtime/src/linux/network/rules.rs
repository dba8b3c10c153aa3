//! The packet filter's rules of one runtime root, as text for `nft -f`: one table, changed in one transaction. Pure.
//!
//! In: the Pod network, what is to be delivered, what was there before. Out: a script; empty when nothing differs.
//! Never: a word about a table of someone else. Everything from Pods is told by the bridge it came through, so that other servers on the
//! machine, which may use the same virtual addresses, are not disturbed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    net::{Ipv4Addr, SocketAddrV4},
};

use super::subnet::Subnet;
use crate::forwarding::{Forwarding, HostPort, OnlyHere, Protocol, Virtual};

/// Where the rules apply.
#[derive(Debug, Clone, Copy)]
pub struct Place<'a> {
    pub table: &'a str,
    pub bridge: &'a str,
    pub subnet: Subnet,
}

/// Clients that each endpoint of a Service with session affinity knows. More are served too, each time by any endpoint. (A Pod can make
/// addresses up, and the kernel's memory is everybody's.)
const STICKY_CLIENTS: usize = 4096;

/// The chain that `install` makes last.
pub const LAST_CHAIN: &str = "redirects";

/// Makes the table anew, whether or not it is there.
pub fn install(place: Place<'_>, forwarding: &Forwarding) -> String {
    let Place { table, bridge, subnet } = place;
    let (network, gateway) = (format!("{}/{}", subnet.network, subnet.prefix), subnet.gateway());
    // Adding before deleting makes the deletion succeed whether or not the table was there. Names are served on the bridge's address, also
    // while a Pod has port 53 of the machine. A Pod's packets to another Pod come here first, by its routes, so that the answers of
    // Services find their way back; the kernel would tell Pods of a shorter way, which they must not take. Who comes to a node port and is
    // sent on to another machine has to look as if he came from this one, or the answers would take another way. What is for Pods of this
    // machine only, and finds none, is dropped late: another agent on the machine may have led it to a Pod of its own. Pods do not see that
    // the way out takes smaller packets than the bridge (clouds, VPNs), so `segments` tells their peers. Some networks drop what is too
    // large without a word, and then every long answer would stop.
    let base = format!(
        "add table ip {table}\n\
         delete table ip {table}\n\
         add table ip {table}\n\
         add map ip {table} services {{ type ipv4_addr . inet_proto . inet_service : verdict; }}\n\
         add map ip {table} host_ports {{ type inet_proto . inet_service : ipv4_addr . inet_service; }}\n\
         add map ip {table} host_ports_at {{ type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service; }}\n\
         add map ip {table} node_ports {{ type inet_proto . inet_service : verdict; }}\n\
         add map ip {table} from_outside {{ type inet_proto . inet_service : verdict; }}\n\
         add set ip {table} from_host {{ type ipv4_addr . inet_proto . inet_service; }}\n\
         add set ip {table} unanswered {{ type inet_proto . inet_service; }}\n\
         add set ip {table} behind_node_ports {{ type ipv4_addr; }}\n\
         add set ip {table} itself {{ type ipv4_addr . ipv4_addr; }}\n\
         add set ip {table} pod_networks {{ type ipv4_addr; flags interval; }}\n\
         add chain ip {table} to_host\n\
         add rule ip {table} to_host ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport 53 return\n\
         add rule ip {table} to_host meta l4proto {{ tcp, udp, sctp }} dnat ip addr . port to ip daddr . meta l4proto . th dport map @host_ports_at\n\
         add rule ip {table} to_host ip daddr != 127.0.0.0/8 meta l4proto {{ tcp, udp, sctp }} dnat ip addr . port to meta l4proto . th dport map @host_ports\n\
         add rule ip {table} to_host ip daddr != 127.0.0.0/8 iifname != \"{bridge}\" fib saddr type != local meta l4proto . th dport vmap @from_outside\n\
         add rule ip {table} to_host ip daddr != 127.0.0.0/8 meta l4proto . th dport vmap @node_ports\n\
         add chain ip {table} prerouting {{ type nat hook prerouting priority -100; policy accept; }}\n\
         add rule ip {table} prerouting iifname \"{bridge}\" ip daddr . meta l4proto . th dport vmap @services\n\
         add rule ip {table} prerouting fib daddr type local jump to_host\n\
         add chain ip {table} output {{ type nat hook output priority -100; policy accept; }}\n\
         add rule ip {table} output ip daddr {gateway} ip daddr . meta l4proto . th dport vmap @services\n\
         add rule ip {table} output ip daddr . meta l4proto . th dport @from_host ip daddr . meta l4proto . th dport vmap @services\n\
         add rule ip {table} output fib daddr type local jump to_host\n\
         add chain ip {table} postrouting {{ type nat hook postrouting priority 100; policy accept; }}\n\
         add rule ip {table} postrouting oifname != \"lo\" ip saddr . ip daddr @itself masquerade\n\
         add rule ip {table} postrouting ip saddr {network} ip daddr @pod_networks return\n\
         add rule ip {table} postrouting ip saddr {network} oifname != \"{bridge}\" masquerade\n\
         add rule ip {table} postrouting ip saddr != {network} oifname != {{ \"lo\", \"{bridge}\" }} ct status dnat ip daddr @behind_node_ports masquerade\n\
         add chain ip {table} refused {{ type filter hook prerouting priority -90; policy accept; }}\n\
         add chain ip {table} no_endpoints {{ type filter hook output priority -90; policy accept; }}\n\
         add rule ip {table} no_endpoints ip daddr . meta l4proto . th dport @from_host reject\n\
         add chain ip {table} unanswered {{ type filter hook prerouting priority -90; policy accept; }}\n\
         add rule ip {table} unanswered iifname != \"{bridge}\" ct state new fib saddr type != local fib daddr type local meta l4proto . th dport @unanswered drop\n\
         add chain ip {table} segments {{ type filter hook forward priority 0; policy accept; }}\n\
         add rule ip {table} segments iifname \"{bridge}\" tcp flags syn tcp option maxseg size set rt mtu\n\
         add chain ip {table} {LAST_CHAIN} {{ type filter hook output priority 0; policy accept; }}\n\
         add rule ip {table} {LAST_CHAIN} oifname \"{bridge}\" icmp type redirect drop\n"
    );
    base + &update(place, &Forwarding::default(), forwarding)
}

/// Changes the table from `old` to `new`.
pub fn update(place: Place<'_>, old: &Forwarding, new: &Forwarding) -> String {
    let mut script = Script { table: place.table, text: String::new() };
    if old.virtual_range != new.virtual_range {
        script.line(format_args!("flush chain ip {} refused", place.table));
        if let Some(range) = new.virtual_range {
            let from = format!("add rule ip {} refused iifname \"{}\" ip daddr {range}", place.table, place.bridge);
            script.line(format_args!("{from} meta l4proto tcp reject with tcp reset"));
            script.line(format_args!("{from} reject with icmp type port-unreachable"));
        }
    }
    // Before the chains that they lead to go, and after those are there.
    let (old_verdicts, new_verdicts) = (verdicts(old), verdicts(new));
    script.change_verdicts("delete", &old_verdicts, &new_verdicts);
    let (before, after) = (choices(old), choices(new));
    for (chain, choice) in before.iter().filter(|(chain, _)| !after.contains_key(*chain)) {
        script.remove_choice(chain, choice);
    }
    for (chain, choice) in &after {
        let before = before.get(chain);
        if before != Some(choice) {
            script.set_choice(chain, before, choice);
        }
    }
    script.change_verdicts("add", &new_verdicts, &old_verdicts);
    script.replace_elements("unanswered", &unanswered(old), &unanswered(new), |(protocol, port)| format!("{} . {port}", protocol.name()));
    script.replace_elements("behind_node_ports", &behind_node_ports(old), &behind_node_ports(new), ToString::to_string);
    script.replace_elements("itself", &endpoints(old), &endpoints(new), |address| format!("{address} . {address}"));
    script.replace_elements("from_host", &old.from_host, &new.from_host, |service| {
        format!("{} . {} . {}", service.address, service.protocol.name(), service.port)
    });
    script.replace_elements("pod_networks", &old.pod_networks, &new.pod_networks, ToString::to_string);
    script.replace_host_ports(&old.host_ports, &new.host_ports);
    script.text
}

/// Every Pod that may meet itself behind a virtual address or a port of the machine: such a connection has to look as if it came from the
/// machine.
fn endpoints(forwarding: &Forwarding) -> BTreeSet<Ipv4Addr> {
    let behind_services = forwarding.services.values().flat_map(|delivery| &delivery.endpoints);
    behind_services.chain(forwarding.host_ports.values()).map(|endpoint| *endpoint.ip()).collect()
}

/// Pods that clients from outside meet under this machine's address. Where only Pods that are here answer, clients keep their own, but for
/// one case: the Pod's network was made by CNI plugins, and another node port leads to it as well.
fn behind_node_ports(forwarding: &Forwarding) -> BTreeSet<Ipv4Addr> {
    let mut all = BTreeSet::new();
    for service in forwarding.node_ports.values() {
        let here = from_outside(forwarding, service).map(|only| only.endpoints.as_slice()).unwrap_or_default();
        let endpoints = forwarding.services.get(service).into_iter().flat_map(|delivery| &delivery.endpoints);
        all.extend(endpoints.filter(|endpoint| !here.contains(endpoint)).map(|endpoint| *endpoint.ip()));
    }
    all
}

/// Whom the node port of a Service leads to when somebody outside asks, unless that is everybody behind it.
fn from_outside<'a>(forwarding: &'a Forwarding, service: &Virtual) -> Option<&'a OnlyHere> {
    forwarding.only_here.get(service).filter(|only| only.from_outside)
}

/// Node ports that lead nowhere for those outside, because no Pod behind them is here.
fn unanswered(forwarding: &Forwarding) -> BTreeSet<(Protocol, u16)> {
    let leads_nowhere = |service: &Virtual| from_outside(forwarding, service).is_some_and(|only| only.endpoints.is_empty());
    forwarding.node_ports.iter().filter(|(_, service)| leads_nowhere(service)).map(|(port, _)| *port).collect()
}

/// What a chain chooses from.
#[derive(PartialEq, Eq)]
struct Choice<'a> {
    protocol: Protocol,
    /// At least one.
    endpoints: &'a [SocketAddrV4],
    sticky_seconds: Option<u32>,
}

/// The chains that choose endpoints, by name.
fn choices(forwarding: &Forwarding) -> BTreeMap<String, Choice<'_>> {
    let mut all = BTreeMap::new();
    for (service, delivery) in &forwarding.services {
        let here = forwarding.only_here.get(service).map(|only| (chain_here(service), only.endpoints.as_slice()));
        for (chain, endpoints) in here.into_iter().chain([(chain(service), delivery.endpoints.as_slice())]) {
            if !endpoints.is_empty() {
                all.insert(chain, Choice { protocol: service.protocol, endpoints, sticky_seconds: delivery.sticky_seconds });
            }
        }
    }
    all
}

/// Which connections go to which chain: elements of maps, with the map's name before them.
fn verdicts(forwarding: &Forwarding) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    // What has no endpoint anywhere is refused.
    for (service, _) in forwarding.services.iter().filter(|(_, delivery)| !delivery.endpoints.is_empty()) {
        let verdict = match forwarding.only_here.get(service).filter(|only| only.from_pods) {
            Some(only) if only.endpoints.is_empty() => "drop".to_owned(),
            Some(_) => format!("goto {}", chain_here(service)),
            None => format!("goto {}", chain(service)),
        };
        all.insert(format!("services {{ {} . {} . {} : {verdict} }}", service.address, service.protocol.name(), service.port));
    }
    for ((protocol, port), service) in &forwarding.node_ports {
        let port = format!("{} . {port}", protocol.name());
        all.insert(format!("node_ports {{ {port} : goto {} }}", chain(service)));
        if let Some(only) = from_outside(forwarding, service) {
            let verdict = if only.endpoints.is_empty() { "return".to_owned() } else { format!("goto {}", chain_here(service)) };
            all.insert(format!("from_outside {{ {port} : {verdict} }}"));
        }
    }
    all
}

struct Script<'a> {
    table: &'a str,
    text: String,
}

impl Script<'_> {
    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        // Writing into a String cannot fail.
        let _ = writeln!(self.text, "{line}");
    }

    fn set_choice(&mut self, chain: &str, before: Option<&Choice<'_>>, choice: &Choice<'_>) {
        let (table, protocol) = (self.table, choice.protocol.name());
        self.line(format_args!("add chain ip {table} {chain}"));
        self.line(format_args!("flush chain ip {table} {chain}"));
        let kept = if choice.sticky_seconds.is_some() { choice.endpoints } else { &[] };
        if let Some(before) = before {
            self.remove_memories(chain, before, kept);
        }
        match (choice.sticky_seconds, choice.endpoints) {
            (Some(seconds), endpoints) => {
                for endpoint in endpoints {
                    let memory = memory(chain, *endpoint);
                    self.line(format_args!(
                        "add set ip {table} {memory} {{ type ipv4_addr; size {STICKY_CLIENTS}; flags dynamic, timeout; }}"
                    ));
                    self.line(format_args!("add chain ip {table} {memory}"));
                    self.line(format_args!("flush chain ip {table} {memory}"));
                    // Two rules: when the set is full, new clients are not remembered, but they are served.
                    self.line(format_args!("add rule ip {table} {memory} update @{memory} {{ ip saddr timeout {seconds}s }}"));
                    self.line(format_args!("add rule ip {table} {memory} meta l4proto {protocol} dnat to {endpoint}"));
                    self.line(format_args!("add rule ip {table} {chain} ip saddr @{memory} goto {memory}"));
                }
                let targets = numbered(endpoints.iter().map(|endpoint| format!("goto {}", memory(chain, *endpoint))));
                self.line(format_args!("add rule ip {table} {chain} numgen random mod {} vmap {{ {targets} }}", endpoints.len()));
            }
            (None, [endpoint]) => self.line(format_args!("add rule ip {table} {chain} meta l4proto {protocol} dnat to {endpoint}")),
            (None, endpoints) => {
                let targets = numbered(endpoints.iter().map(|endpoint| format!("{} . {}", endpoint.ip(), endpoint.port())));
                self.line(format_args!(
                    "add rule ip {table} {chain} meta l4proto {protocol} dnat ip addr . port to numgen random mod {} map {{ {targets} }}",
                    endpoints.len()
                ));
            }
        }
    }

    fn remove_choice(&mut self, chain: &str, choice: &Choice<'_>) {
        let table = self.table;
        self.line(format_args!("flush chain ip {table} {chain}"));
        self.line(format_args!("delete chain ip {table} {chain}"));
        self.remove_memories(chain, choice, &[]);
    }

    /// Forgets who met which endpoint, for endpoints that are not in `kept`.
    fn remove_memories(&mut self, chain: &str, choice: &Choice<'_>, kept: &[SocketAddrV4]) {
        if choice.sticky_seconds.is_none() {
            return;
        }
        for endpoint in choice.endpoints.iter().filter(|endpoint| !kept.contains(endpoint)) {
            let (table, memory) = (self.table, memory(chain, *endpoint));
            self.line(format_args!("flush chain ip {table} {memory}"));
            self.line(format_args!("delete chain ip {table} {memory}"));
            self.line(format_args!("delete set ip {table} {memory}"));
        }
    }

    fn replace_elements<T: Ord>(&mut self, set: &str, old: &BTreeSet<T>, new: &BTreeSet<T>, write: impl Fn(&T) -> String) {
        for (verb, one, other) in [("delete", old, new), ("add", new, old)] {
            let elements: Vec<String> = one.difference(other).map(&write).collect();
            if !elements.is_empty() {
                let table = self.table;
                self.line(format_args!("{verb} element ip {table} {set} {{ {} }}", elements.join(", ")));
            }
        }
    }

    fn change_verdicts(&mut self, verb: &str, all: &BTreeSet<String>, but: &BTreeSet<String>) {
        let table = self.table;
        all.difference(but).for_each(|element| self.line(format_args!("{verb} element ip {table} {element}")));
    }

    fn replace_host_ports(&mut self, old: &BTreeMap<HostPort, SocketAddrV4>, new: &BTreeMap<HostPort, SocketAddrV4>) {
        for (verb, one, other) in [("delete", old, new), ("add", new, old)] {
            for (port, target) in one.iter().filter(|(port, target)| other.get(port) != Some(target)) {
                let key = format!("{} . {} : {} . {}", port.protocol.name(), port.port, target.ip(), target.port());
                let table = self.table;
                match port.address {
                    None => self.line(format_args!("{verb} element ip {table} host_ports {{ {key} }}")),
                    Some(address) => self.line(format_args!("{verb} element ip {table} host_ports_at {{ {address} . {key} }}")),
                }
            }
        }
    }
}

/// The chain that chooses one of all endpoints.
fn chain(service: &Virtual) -> String {
    format!("{}_{}_{}", service.protocol.name(), service.address, service.port)
}

/// The chain that chooses one of those that are on this machine.
fn chain_here(service: &Virtual) -> String {
    format!("{}_here", chain(service))
}

/// The chain that leads to one endpoint of a sticky service, and the set of clients that met it.
fn memory(chain: &str, endpoint: SocketAddrV4) -> String {
    format!("{chain}_{}_{}", endpoint.ip(), endpoint.port())
}

fn numbered(targets: impl Iterator<Item = String>) -> String {
    targets.enumerate().map(|(number, target)| format!("{number} : {target}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::forwarding::Delivery;

    const PLACE: Place<'static> =
        Place { table: "piecework_a", bridge: "pwab", subnet: Subnet { network: Ipv4Addr::new(10, 4, 8, 0), prefix: 22 } };

    /// `services`: "proto address port [sticky] : endpoint ...".
    fn forwarding(services: &[&str], host_ports: &[&str]) -> Forwarding {
        let protocol = |text: &str| if text == "udp" { Protocol::Udp } else { Protocol::Tcp };
        let mut all = Forwarding::default();
        for line in services {
            let (key, endpoints) = line.split_once(':').unwrap();
            let key: Vec<&str> = key.split_whitespace().collect();
            let service = Virtual { protocol: protocol(key[0]), address: key[1].parse().unwrap(), port: key[2].parse().unwrap() };
            let sticky_seconds = key.get(3).map(|text| text.parse().unwrap());
            let endpoints = endpoints.split_whitespace().map(|text| text.parse().unwrap()).collect();
            all.services.insert(service, Delivery { endpoints, sticky_seconds });
        }
        for line in host_ports {
            let words: Vec<&str> = line.split_whitespace().collect();
            let address = (words[1] != "*").then(|| words[1].parse().unwrap());
            let port = HostPort { protocol: protocol(words[0]), address, port: words[2].parse().unwrap() };
            all.host_ports.insert(port, words[3].parse().unwrap());
        }
        all
    }

    #[test]
    fn only_our_own_table_and_only_what_leaves_is_masqueraded() {
        let text = install(PLACE, &Forwarding::default());
        assert!(text.contains("ip saddr 10.4.8.0/22 oifname != \"pwab\" masquerade"));
        assert!(text.lines().all(|line| line.contains(" ip piecework_a")), "only our own table: {text}");
        // An agent that starts takes the table for complete when this chain is there.
        let chains: Vec<&str> = text.lines().filter(|line| line.starts_with("add chain")).collect();
        assert!(chains.last().is_some_and(|line| line.contains(&format!(" {LAST_CHAIN} "))), "{text}");
    }

    #[test]
    fn peers_of_pods_send_what_the_way_out_takes() {
        let text = install(PLACE, &Forwarding::default());
        let rule = "add rule ip piecework_a segments iifname \"pwab\" tcp flags syn tcp option maxseg size set rt mtu";
        assert!(text.lines().any(|line| line == rule), "{text}");
        // Only there does the kernel know the way out.
        assert!(text.contains("add chain ip piecework_a segments { type filter hook forward "), "{text}");
    }

    #[test]
    fn changes_say_only_what_differs() {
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
                    "add rule tcp_10.96.0.5_80 meta l4proto tcp dnat ip addr . port to numgen random mod 2 map { 0 : 10.4.8.2 . 8080, 1 : 10.4.8.3 . 8080 }",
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
                    "add set udp_10.96.0.5_53_10.4.8.3_53 { type ipv4_addr; size 4096; flags dynamic, timeout; }",
                    "add chain udp_10.96.0.5_53_10.4.8.3_53",
                    "flush chain udp_10.96.0.5_53_10.4.8.3_53",
                    "add rule udp_10.96.0.5_53_10.4.8.3_53 update @udp_10.96.0.5_53_10.4.8.3_53 { ip saddr timeout 60s }",
                    "add rule udp_10.96.0.5_53_10.4.8.3_53 meta l4proto udp dnat to 10.4.8.3:53",
                    "add rule udp_10.96.0.5_53 ip saddr @udp_10.96.0.5_53_10.4.8.3_53 goto udp_10.96.0.5_53_10.4.8.3_53",
                    "add rule udp_10.96.0.5_53 numgen random mod 1 vmap { 0 : goto udp_10.96.0.5_53_10.4.8.3_53 }",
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
                    "add set udp_10.96.0.5_53_10.4.8.3_53 { type ipv4_addr; size 4096; flags dynamic, timeout; }",
                    "add chain udp_10.96.0.5_53_10.4.8.3_53",
                    "flush chain udp_10.96.0.5_53_10.4.8.3_53",
                    "add rule udp_10.96.0.5_53_10.4.8.3_53 update @udp_10.96.0.5_53_10.4.8.3_53 { ip saddr timeout 60s }",
                    "add rule udp_10.96.0.5_53_10.4.8.3_53 meta l4proto udp dnat to 10.4.8.3:53",
                    "add rule udp_10.96.0.5_53 ip saddr @udp_10.96.0.5_53_10.4.8.3_53 goto udp_10.96.0.5_53_10.4.8.3_53",
                    "add rule udp_10.96.0.5_53 numgen random mod 1 vmap { 0 : goto udp_10.96.0.5_53_10.4.8.3_53 }",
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
        for (number, (old, new, expected)) in rows.into_iter().enumerate() {
            let text = update(PLACE, old, new);
            let lines: Vec<String> = text.lines().map(|line| line.replace(" ip piecework_a", "")).collect();
            assert_eq!(lines, expected, "row {number}");
        }
    }

    #[test]
    fn node_ports_come_after_what_they_lead_to_and_go_before_it() {
        let mut all = forwarding(&["tcp 10.96.0.5 80 : 10.4.8.2:8080"], &[]);
        all.node_ports = all.services.keys().map(|service| ((Protocol::Tcp, 30_080), *service)).collect();
        let element = "element ip piecework_a node_ports { tcp . 30080 : goto tcp_10.96.0.5_80 }";
        let place = |text: &str, line: &str| text.lines().position(|found| found.starts_with(line));
        let made = update(PLACE, &Forwarding::default(), &all);
        assert!(place(&made, "add chain").unwrap() < place(&made, &format!("add {element}")).unwrap(), "{made}");
        assert!(made.contains("add element ip piecework_a behind_node_ports { 10.4.8.2 }"), "{made}");
        let gone = update(PLACE, &all, &Forwarding::default());
        assert!(place(&gone, &format!("delete {element}")).unwrap() < place(&gone, "delete chain").unwrap(), "{gone}");
        assert_eq!(update(PLACE, &all, &all), "");
    }

    #[test]
    fn some_meet_only_what_is_here() {
        let service = Virtual { protocol: Protocol::Tcp, address: Ipv4Addr::new(10, 96, 0, 5), port: 80 };
        let policy = |here: &[&str], from_pods: bool, from_outside: bool| {
            let mut all = forwarding(&["tcp 10.96.0.5 80 : 10.4.8.2:8080 10.4.12.2:8080"], &[]);
            all.node_ports.insert((Protocol::Tcp, 30_080), service);
            let endpoints = here.iter().map(|endpoint| endpoint.parse().unwrap()).collect();
            all.only_here.insert(service, OnlyHere { endpoints, from_pods, from_outside });
            all
        };
        let here = "add rule tcp_10.96.0.5_80_here meta l4proto tcp dnat to 10.4.8.2:8080";
        let everybody = "add element node_ports { tcp . 30080 : goto tcp_10.96.0.5_80 }";
        let rows: [(Forwarding, &[&str]); 4] = [
            (
                policy(&["10.4.8.2:8080"], true, false),
                &[
                    here,
                    everybody,
                    "add element services { 10.96.0.5 . tcp . 80 : goto tcp_10.96.0.5_80_here }",
                    "add element behind_node_ports { 10.4.8.2, 10.4.12.2 }",
                ],
            ),
            (
                policy(&["10.4.8.2:8080"], false, true),
                &[
                    here,
                    "add element from_outside { tcp . 30080 : goto tcp_10.96.0.5_80_here }",
                    everybody,
                    "add element services { 10.96.0.5 . tcp . 80 : goto tcp_10.96.0.5_80 }",
                    "add element behind_node_ports { 10.4.12.2 }",
                ],
            ),
            (
                policy(&[], true, false),
                &[
                    everybody,
                    "add element services { 10.96.0.5 . tcp . 80 : drop }",
                    "add element behind_node_ports { 10.4.8.2, 10.4.12.2 }",
                ],
            ),
            (
                policy(&[], false, true),
                &[
                    "add element from_outside { tcp . 30080 : return }",
                    everybody,
                    "add element services { 10.96.0.5 . tcp . 80 : goto tcp_10.96.0.5_80 }",
                    "add element unanswered { tcp . 30080 }",
                    "add element behind_node_ports { 10.4.8.2, 10.4.12.2 }",
                ],
            ),
        ];
        for (number, (all, expected)) in rows.iter().enumerate() {
            let text = update(PLACE, &Forwarding::default(), all).replace(" ip piecework_a", "");
            let says = |line: &&str| line.starts_with("add element") || line.starts_with("add rule tcp_10.96.0.5_80_here");
            let lines: Vec<&str> = text.lines().filter(says).filter(|line| !line.contains(" itself ")).collect();
            assert_eq!(lines, *expected, "row {number}");
            // Whatever was made goes again.
            let gone = update(PLACE, all, &Forwarding::default());
            assert_eq!(text.matches("add chain").count(), gone.matches("delete chain").count(), "row {number}: {gone}");
            assert_eq!(text.matches("add element").count(), gone.matches("delete element").count(), "row {number}: {gone}");
        }
        // The last Pod here ends: from one moment to the next there is no answer.
        let (one, none) = (&rows[1].0, &rows[3].0);
        let text = update(PLACE, one, none).replace(" ip piecework_a", "");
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
    fn what_no_service_takes_is_refused() {
        let forwarding = Forwarding { virtual_range: "10.96.0.0/12".parse().ok(), ..Forwarding::default() };
        let text = update(PLACE, &Forwarding::default(), &forwarding);
        assert!(text.contains("refused iifname \"pwab\" ip daddr 10.96.0.0/12 meta l4proto tcp reject with tcp reset"), "{text}");
        assert_eq!(update(PLACE, &forwarding, &Forwarding::default()), "flush chain ip piecework_a refused\n");
    }
}
