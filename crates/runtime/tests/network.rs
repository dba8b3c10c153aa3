//! Pods reach each other, the host and, through it, other networks.
//!
//! In: sandboxes with a network of their own, HTTP servers on the bridge and in a namespace beyond the host. Out: answers.
//! Never: uses a network outside this machine.
#![allow(clippy::unwrap_used)]

mod support;

use std::{
    fs,
    net::{Ipv4Addr, SocketAddrV4},
    os::unix::fs::MetadataExt,
    path::Path,
    process::Command,
};

use piecework_harness::{host_test, main};
use piecework_runtime::{
    Runtime,
    forwarding::{AddressRange, Delivery, Forwarding, HostPort, OnlyHere, Protocol, Virtual},
    linux::{LinuxRuntime, state::directories::Directories},
};
use support::{Node, options};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

fn ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Answers one HTTP request with the address that it came from.
async fn answer_once(listener: TcpListener) {
    let (mut stream, from) = listener.accept().await.unwrap();
    let mut request = [0; 1024];
    let _ = stream.read(&mut request).await.unwrap();
    let body = format!("from {}\n", from.ip());
    let answer = format!("HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(answer.as_bytes()).await.unwrap();
}

#[host_test(Root)]
async fn loopback_host_and_other_pods() {
    let node = Node::new("net");
    node.sandbox("a", true).await;
    node.sandbox("b", true).await;
    let list = node.runtime.list().await.unwrap();
    let [a, b] = [0, 1].map(|index| list[index].ip.clone().unwrap());
    let gateway = a.rsplit_once('.').map(|(network, _)| format!("{network}.1")).unwrap();
    let listener = TcpListener::bind((gateway.as_str(), 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = tokio::spawn(answer_once(listener));
    let script = format!(
        "ping -c 1 -W 5 127.0.0.1 >/dev/null && echo lo; ping -c 1 -W 5 {b} >/dev/null && echo pod; wget -qO- http://{gateway}:{port}/; grep -c {a} /etc/hosts"
    );
    let (exit, log) = node.shell("a", "client", &script).await;
    assert_eq!(log, format!("lo\npod\nfrom {a}\n1\n"), "{exit:?}");
    server.await.unwrap();
    node.finish(&["a", "b"]).await;
}

/// Pods keep the gateway's hardware address for a while: one that changed would cut them off, from names above all.
#[host_test(Root)]
async fn the_gateway_stays_where_it_was_when_other_pods_come() {
    let node = Node::new("mac");
    let bridge = Directories::new(node.root.join("runtime")).bridge();
    let address = || fs::read_to_string(format!("/sys/class/net/{bridge}/address")).unwrap();
    node.runtime.pod_network("10.96.0.0/12".parse().unwrap()).await.unwrap();
    // Before the first: any port would take its place.
    let before = address();
    node.sandbox("a", true).await;
    assert_eq!(address(), before);
    node.sandbox("b", true).await;
    assert_eq!(address(), before);
    node.finish(&["a", "b"]).await;
}

/// Whether the next sandbox has the network namespace of sandbox `a`, after a container with that capability has run this script in it.
async fn serves_again(node: &Node, script: &str, capability: Option<&str>) -> bool {
    // Open, so that no other namespace gets its number.
    let open = || fs::File::open(node.root.join("runtime/live/sandboxes/a/namespace-net")).unwrap();
    let before = open();
    let mut spec = node.container("a", "c", &["sh", "-c", script]);
    spec.security.add_capabilities = capability.map(str::to_owned).into_iter().collect();
    node.run(&spec).await;
    node.runtime.remove_sandbox("a").await.unwrap();
    // With the same id it is made when the other one has been cleared away.
    node.sandbox("a", true).await;
    open().metadata().unwrap().ino() == before.metadata().unwrap().ino()
}

#[host_test(Root)]
async fn a_network_namespace_serves_again_if_nobody_used_it() {
    let node = Node::new("spare");
    let gateway = node.runtime.pod_network("10.96.0.0/12".parse().unwrap()).await.unwrap().unwrap().gateway;
    node.sandbox("a", true).await;
    node.sandbox("b", true).await;
    let addresses = async || -> [Ipv4Addr; 2] {
        let list = node.runtime.list().await.unwrap();
        [0, 1].map(|index| list[index].ip.clone().unwrap().parse().unwrap())
    };
    let [first, b] = addresses().await;
    assert!(serves_again(&node, "true", None).await);
    let [a, _] = addresses().await;
    assert_ne!(a, first);
    let [w, x, y, z] = a.octets();
    let script = format!(
        "ip -4 -o addr show eth0 | tr -s ' ' | cut -d ' ' -f 4; ip link show eth0 | grep -o 'ether [^ ]*'; ip route | wc -l; \
         grep -q eth0 /proc/net/if_inet6 2>/dev/null || echo no IPv6; \
         ping -c 1 -W 5 {gateway} >/dev/null && echo gateway; ping -c 1 -W 5 {b} >/dev/null && echo pod"
    );
    let (_, log) = node.shell("a", "inside", &script).await;
    assert_eq!(log, format!("{a}/32\nether 0a:58:{w:02x}:{x:02x}:{y:02x}:{z:02x}\n1\nno IPv6\ngateway\npod\n"));
    let (_, log) = node.shell("b", "outside", &format!("ping -c 1 -W 5 {a} >/dev/null && echo pod")).await;
    assert_eq!(log, "pod\n");
    assert!(!serves_again(&node, "true", None).await, "it has answered");
    assert!(!serves_again(&node, "ping -c 1 -W 5 127.0.0.1", None).await, "only to itself");
    assert!(!serves_again(&node, &format!("wget -qO- http://{gateway}:1/"), None).await, "in vain");
    assert!(!serves_again(&node, "true", Some("NET_ADMIN")).await, "it could change everything");
    assert!(node.runtime.dial("a", 1).await.is_err());
    assert!(!serves_again(&node, "true", None).await, "somebody was in it");
    assert!(serves_again(&node, "true", None).await);
    node.finish(&["a", "b"]).await;
}

#[host_test(Root)]
async fn what_a_pod_wrote_last_arrives_until_another_has_its_address() {
    // More than the receive window, but within the send buffer: Linux 6.1 blocks at about 15,000.
    const BYTES: usize = 8_000;
    let node = Node::new("last");
    // With room for one Pod.
    let (range, services) = ("10.251.7.0/30".parse().unwrap(), "10.96.0.0/12".parse().unwrap());
    node.runtime.choose_network(Some(range), 0, services, &[]).await.unwrap();
    let gateway = node.runtime.pod_network(services).await.unwrap().unwrap().gateway;
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    // So the most stays with the sender.
    socket.set_recv_buffer_size(1).unwrap();
    socket.bind((gateway, 0).into()).unwrap();
    let listener = socket.listen(2).unwrap();
    let port = listener.local_addr().unwrap().port();
    node.sandbox("a", true).await;
    let before = fs::File::open(node.root.join("runtime/live/sandboxes/a/namespace-net")).unwrap();
    let outer = Directories::new(fs::canonicalize(node.root.join("runtime")).unwrap()).veth_of_namespace(before.metadata().unwrap().ino());
    node.shell("a", "sender", &format!("nc {gateway} {port} -e dd if=/dev/zero bs={BYTES} count=1 status=none")).await;
    node.runtime.remove_sandbox("a").await.unwrap();
    // Without an address, and when the other one has been cleared away.
    node.sandbox("a", false).await;
    let mut arrived = Vec::new();
    listener.accept().await.unwrap().0.read_to_end(&mut arrived).await.unwrap();
    assert_eq!(arrived.len(), BYTES);
    node.sandbox("b", true).await;
    assert!(!Path::new("/sys/class/net").join(outer).exists(), "two have one address");
    node.finish(&["a", "b"]).await;
}

#[host_test(Root)]
async fn a_pod_keeps_its_network_when_another_agent_takes_over() {
    let node = Node::new("takeover");
    node.sandbox("a", true).await;
    node.sandbox("b", true).await;
    let b = node.runtime.list().await.unwrap()[1].ip.clone().unwrap();
    let second = Node { root: node.root.clone(), runtime: LinuxRuntime::open(options(&node.root)).unwrap() };
    let (_, log) = second.shell("a", "c", &format!("ping -c 1 -W 5 {b} >/dev/null && echo pod")).await;
    assert_eq!(log, "pod\n");
    second.finish(&["a", "b"]).await;
}

/// Node ports and Services go on while a server starts.
#[host_test(Root)]
async fn rules_stay_until_another_agent_has_its_own() {
    let node = Node::new("rules");
    let range: AddressRange = "10.96.0.0/12".parse().unwrap();
    let gateway = node.runtime.pod_network(range).await.unwrap().unwrap().gateway;
    let table = Directories::new(fs::canonicalize(node.root.join("runtime")).unwrap()).nft_table();
    let rules = || String::from_utf8(Command::new("nft").args(["list", "table", "ip", &table]).output().unwrap().stdout).unwrap();
    let to = |port: u16| {
        let port = HostPort { address: None, protocol: Protocol::Tcp, port };
        Forwarding { host_ports: [(port, SocketAddrV4::new(gateway, 80))].into(), ..Forwarding::default() }
    };
    node.runtime.forward(&to(39_482)).await.unwrap();
    let second = Node { root: node.root.clone(), runtime: LinuxRuntime::open(options(&node.root)).unwrap() };
    second.runtime.pod_network(range).await.unwrap();
    assert!(rules().contains("39482"), "{}", rules());
    second.runtime.forward(&to(39_483)).await.unwrap();
    assert!(rules().contains("39483") && !rules().contains("39482"), "{}", rules());
    second.finish(&[]).await;
}

/// A Pod may send whatever it likes on the bridge, also that it is the way to everywhere.
#[host_test(Root, KernelFile("/proc/sys/net/ipv6"))]
async fn nobody_listens_to_ipv6_routers() {
    let file = |interface: &str| format!("/proc/sys/net/ipv6/conf/{interface}/accept_ra");
    let node = Node::new("routers");
    node.sandbox("a", true).await;
    let bridge = Directories::new(fs::canonicalize(node.root.join("runtime")).unwrap()).bridge();
    assert_eq!(fs::read_to_string(file(&bridge)).unwrap(), "0\n");
    let (_, log) = node.shell("a", "c", &format!("cat {}", file("eth0"))).await;
    assert_eq!(log, "0\n");
    node.finish(&["a"]).await;
}

#[host_test(Root, Program("nft"))]
async fn other_networks_see_the_hosts_address() {
    let node = Node::new("nat");
    let beyond = format!("pwt{}", std::process::id());
    ip(&format!("netns add {beyond}"));
    ip(&format!("link add {beyond}o type veth peer name {beyond}i netns {beyond}"));
    ip(&format!("addr add 198.51.100.1/30 dev {beyond}o"));
    ip(&format!("link set {beyond}o up"));
    ip(&format!("-n {beyond} addr add 198.51.100.2/30 dev {beyond}i"));
    ip(&format!("-n {beyond} link set {beyond}i up"));
    let namespace = beyond.clone();
    let (address_of_server, known) = tokio::sync::oneshot::channel();
    let server = std::thread::spawn(move || {
        let file = fs::File::open(format!("/run/netns/{namespace}")).unwrap();
        nix::sched::setns(file, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let listener = TcpListener::bind("198.51.100.2:0").await.unwrap();
            address_of_server.send(listener.local_addr().unwrap()).unwrap();
            answer_once(listener).await;
        });
    });
    node.sandbox("a", true).await;
    let address = known.await.unwrap();
    let (exit, log) = node.shell("a", "client", &format!("wget -qO- http://{address}/")).await;
    ip(&format!("link del {beyond}o"));
    ip(&format!("netns del {beyond}"));
    // Without a route back to Pods there is an answer only if the request came with the host's address.
    assert_eq!(log, "from 198.51.100.1\n", "{exit:?}");
    server.join().unwrap();
    node.finish(&["a"]).await;
    let tables = Command::new("nft").args(["list", "tables"]).output().unwrap();
    let table = Directories::new(Path::new("/nowhere").into()).nft_table();
    assert!(!String::from_utf8_lossy(&tables.stdout).contains(&table));
}

/// Answers with its own name what comes in on a port, for ever.
const ANSWERING: &str = "while true; do printf 'HTTP/1.0 200 OK\\r\\n\\r\\n%s\\n' \"$0\" | nc -l -p 8080 -w 5 >/dev/null; done";

#[host_test(Root)]
async fn services_and_host_ports() {
    let node = Node::new("svc");
    let range: AddressRange = "10.96.0.0/12".parse().unwrap();
    let network = node.runtime.pod_network(range).await.unwrap().unwrap();
    for name in ["a", "b", "c"] {
        node.sandbox(name, true).await;
    }
    let list = node.runtime.list().await.unwrap();
    let address = |name: &str| -> Ipv4Addr { list.iter().find(|sandbox| sandbox.id == name).unwrap().ip.clone().unwrap().parse().unwrap() };
    let [a, b, c] = ["a", "b", "c"].map(address);
    assert!(network.range.contains(a) && !range.contains(a));
    for name in ["a", "b"] {
        let mut server = node.container(name, "server", &["sh", "-c", ANSWERING, name]);
        server.id = format!("{name}-server");
        node.runtime.start_container(&server).await.unwrap();
    }
    let at = |address: Ipv4Addr| SocketAddrV4::new(address, 8080);
    let service = |last: u8| Virtual { address: Ipv4Addr::new(10, 96, 0, last), protocol: Protocol::Tcp, port: 80 };
    let plain = |endpoints: &[SocketAddrV4]| Delivery { endpoints: endpoints.to_vec(), sticky_seconds: None };
    let mut forwarding = Forwarding { virtual_range: Some(range), ..Forwarding::default() };
    forwarding.services.insert(service(7), plain(&[at(a)]));
    forwarding.services.insert(service(8), plain(&[at(a), at(b)]));
    forwarding.services.insert(service(9), Delivery { endpoints: vec![at(a), at(b)], sticky_seconds: Some(60) });
    forwarding.services.insert(service(10), plain(&[]));
    forwarding.host_ports.insert(HostPort { address: None, protocol: Protocol::Tcp, port: 39_481 }, at(b));
    node.runtime.forward(&forwarding).await.unwrap();
    node.runtime.forward(&forwarding).await.unwrap();

    let get = "get() { until wget -qO- http://$1/ 2>/dev/null; do :; done; }; ";
    // To itself; from another Pod; ten times to both; ten times to the one that was met first.
    let (_, log) = node.shell("a", "itself", &format!("{get} get 10.96.0.7")).await;
    assert_eq!(log, "a\n");
    let script = format!(
        "{get} get 10.96.0.7; while [ \"$(get 10.96.0.8)\" != a ]; do :; done; while [ \"$(get 10.96.0.8)\" != b ]; do :; done; \
         for i in 1 2 3 4 5 6 7 8 9 10; do get 10.96.0.9; done | sort -u | wc -l; \
         for refused in 10.96.0.10 10.96.0.11; do wget -qO- http://$refused/ 2>&1 | grep -o 'Connection refused'; done; \
         get {}:39481",
        network.gateway
    );
    let (_, log) = node.shell("c", "client", &script).await;
    assert_eq!(log, "a\n1\nConnection refused\nConnection refused\nb\n", "from {c}");
    // From the machine itself, to one of its addresses.
    // Between two answers nobody listens for a moment.
    let mut own = loop {
        match tokio::net::TcpStream::connect((network.gateway, 39_481)).await {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => tokio::task::yield_now().await,
            connected => break connected.unwrap(),
        }
    };
    let mut answer = String::new();
    own.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
    own.read_to_string(&mut answer).await.unwrap();
    assert!(answer.ends_with("b\n"), "{answer}");
    // The Pod's server takes one connection at a time.
    drop(own);

    // One endpoint less, and back to nothing.
    forwarding.services.insert(service(8), plain(&[at(b)]));
    forwarding.services.insert(service(9), Delivery { endpoints: vec![at(b)], sticky_seconds: Some(60) });
    forwarding.services.remove(&service(7));
    node.runtime.forward(&forwarding).await.unwrap();
    let script = format!("{get} get 10.96.0.8; get 10.96.0.9; wget -qO- http://10.96.0.7/ 2>&1 | grep -o 'Connection refused'");
    let (_, log) = node.shell("c", "again", &script).await;
    assert_eq!(log, "b\nb\nConnection refused\n");
    // Somebody empties the machine's packet filter rules: the next change brings all back.
    let table = Directories::new(fs::canonicalize(node.root.join("runtime")).unwrap()).nft_table();
    let emptied = Command::new("nft").args(["flush", "table", "ip", &table]).status().unwrap();
    assert!(emptied.success());
    assert!(Command::new("nft").args(["delete", "table", "ip", &table]).status().unwrap().success());
    forwarding.services.insert(service(7), plain(&[at(a)]));
    node.runtime.forward(&forwarding).await.unwrap();
    let (_, log) = node.shell("c", "healed", &format!("{get} get 10.96.0.7; get 10.96.0.8")).await;
    assert_eq!(log, "a\nb\n");
    // And so does the next look, where nothing changes.
    assert!(Command::new("nft").args(["delete", "table", "ip", &table]).status().unwrap().success());
    node.runtime.restore_forwarding().await.unwrap();
    assert_eq!(node.shell("c", "restored", &format!("{get} get 10.96.0.7")).await.1, "a\n");
    let bridge = Directories::new(fs::canonicalize(node.root.join("runtime")).unwrap()).bridge();
    for (name, harm) in [("flushed", "address flush"), ("deleted", "link delete")] {
        ip(&format!("{harm} dev {bridge}"));
        node.runtime.restore_forwarding().await.unwrap();
        assert_eq!(node.shell("c", name, &format!("{get} get 10.96.0.7")).await.1, "a\n", "{harm}");
    }
    node.runtime.forward(&Forwarding::default()).await.unwrap();
    let listed = Command::new("nft").args(["list", "table", "ip", &table]).output().unwrap();
    let rules = String::from_utf8(listed.stdout).unwrap();
    assert!(!rules.contains("10.96.") && !rules.contains("39481"), "{rules}");
    node.finish(&["a", "b", "c"]).await;
    let tables = Command::new("nft").args(["list", "tables"]).output().unwrap();
    assert!(!String::from_utf8_lossy(&tables.stdout).contains(&table));
}

/// A network beyond the machine, which is 198.51.100.5 there. Its only other address is 198.51.100.6.
struct Outside(String);

impl Outside {
    fn new() -> Self {
        let outside = Outside(format!("pwo{}", std::process::id()));
        let name = &outside.0;
        ip(&format!("netns add {name}"));
        ip(&format!("link add {name}o type veth peer name {name}i netns {name}"));
        ip(&format!("addr add 198.51.100.5/30 dev {name}o"));
        ip(&format!("link set {name}o up"));
        ip(&format!("-n {name} addr add 198.51.100.6/30 dev {name}i"));
        ip(&format!("-n {name} link set {name}i up"));
        outside
    }

    fn shell(&self, script: &str) -> String {
        let output = Command::new("ip").args(["netns", "exec", &self.0, "sh", "-c", script]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }
}

/// A test that fails leaves nothing either.
impl Drop for Outside {
    fn drop(&mut self) {
        for arguments in [format!("link del {}o", self.0), format!("netns del {}", self.0)] {
            let _ = Command::new("ip").args(arguments.split(' ')).status();
        }
    }
}

/// Answers with its own name and its client's address.
const WHO: &str = "mkdir -p /www/cgi-bin; \
     printf '#!/bin/sh\\necho; echo \"%s $REMOTE_ADDR\" | tr -d \"]:f[\"\\n' \"$0\" > /www/cgi-bin/who; \
     chmod +x /www/cgi-bin/who; exec httpd -f -p 8080 -h /www";
/// `get` the answer; `often`: all different ones; `silent`: neither an answer nor a refusal.
const ASKING: &str = "get() { busybox timeout 30 busybox wget -qO- http://$1/cgi-bin/who; }; \
     often() { for i in 1 2 3 4 5 6 7 8 9 10 11 12; do get $1; done | sort -u; }; \
     silent() { (busybox timeout 1 busybox wget -qO- http://$1/cgi-bin/who; exit $?) >/dev/null 2>&1; [ $? -gt 1 ] && echo silence; }; ";

#[host_test(Root)]
async fn some_connections_stay_on_their_machine() {
    let node = Node::new("here");
    let range: AddressRange = "10.96.0.0/12".parse().unwrap();
    let gateway = node.runtime.pod_network(range).await.unwrap().unwrap().gateway;
    for name in ["a", "b", "c"] {
        node.sandbox(name, true).await;
    }
    for name in ["a", "b"] {
        node.runtime.start_container(&node.container(name, "server", &["sh", "-c", WHO, name])).await.unwrap();
    }
    let list = node.runtime.list().await.unwrap();
    let [a, b, c] = ["a", "b", "c"].map(|name| -> SocketAddrV4 {
        let address = list.iter().find(|sandbox| sandbox.id == name).unwrap().ip.clone().unwrap();
        SocketAddrV4::new(address.parse().unwrap(), 8080)
    });
    let service = Virtual { address: Ipv4Addr::new(10, 96, 0, 7), protocol: Protocol::Tcp, port: 80 };
    // `b` stands for a Pod of another machine.
    let local = |here: &[SocketAddrV4]| {
        let mut forwarding = Forwarding { virtual_range: Some(range), ..Forwarding::default() };
        forwarding.services.insert(service, Delivery { endpoints: vec![a, b], sticky_seconds: None });
        forwarding.node_ports.insert((Protocol::Tcp, 30_481), service);
        forwarding.only_here.insert(service, OnlyHere { endpoints: here.to_vec(), from_pods: true, from_outside: true });
        forwarding
    };
    node.runtime.forward(&local(&[a])).await.unwrap();
    let outside = Outside::new();

    // A Pod that uses the node port of its machine meets everybody.
    let everybody =
        format!("for name in a b; do until get {gateway}:30481 | grep -q \"^$name \"; do :; done; done 2>/dev/null; echo everybody");
    let ready = format!("for server in {a} {b}; do until get $server; do :; done; done >/dev/null 2>&1");
    let (_, log) = node.shell("c", "client", &format!("{ASKING}{ready}; often 10.96.0.7; {everybody}")).await;
    assert_eq!(log, format!("a {}\neverybody\n", c.ip()));
    assert_eq!(outside.shell(&format!("{ASKING}often 198.51.100.5:30481")), "a 198.51.100.6\n");

    // The last one here is gone.
    node.runtime.forward(&local(&[])).await.unwrap();
    let (_, log) = node.shell("c", "again", &format!("{ASKING}silent 10.96.0.7; {everybody}")).await;
    assert_eq!(log, "silence\neverybody\n");
    assert_eq!(outside.shell(&format!("{ASKING}silent 198.51.100.5:30481")), "silence\n");
    drop(outside);
    node.finish(&["a", "b", "c"]).await;
}
