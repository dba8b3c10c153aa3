//! Tests connectivity between Pods, the host and external networks, which local network namespaces
//! simulate.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddrV4},
    os::unix::fs::MetadataExt,
    path::Path,
    process::Command,
};

use piecework_harness::host_test;
use piecework_runtime::{
    Runtime,
    forwarding::{
        AddressRange, Forwarding, HostPort, LocalTraffic, Protocol, ServiceAddress, ServiceBackends,
    },
    linux::LinuxRuntime,
    state::directories::Directories,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::support::{TestNode, options};

fn run_ip(arguments: &str) {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Responds to one HTTP request with the client's address.
async fn serve_once(listener: TcpListener) {
    let (mut stream, peer) = listener.accept().await.unwrap();
    let mut request = [0; 1024];
    let _ = stream.read(&mut request).await.unwrap();
    let body = format!("from {}\n", peer.ip());
    let response = format!("HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await.unwrap();
}

#[host_test(Root)]
async fn loopback_host_and_other_pods() {
    let node = TestNode::new("net");
    node.create_sandbox("a", true).await;
    node.create_sandbox("b", true).await;
    let list = node.runtime.list().await.unwrap();
    let [a, b] = [0, 1].map(|index| list[index].ip.clone().unwrap());
    let gateway = a.rsplit_once('.').map(|(network, _)| format!("{network}.1")).unwrap();
    let listener = TcpListener::bind((gateway.as_str(), 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = tokio::spawn(serve_once(listener));
    let script = format!(
        "ping -c 1 -W 5 127.0.0.1 >/dev/null && echo lo; ping -c 1 -W 5 {b} >/dev/null && \
         echo pod; wget -qO- http://{gateway}:{port}/; grep -c {a} /etc/hosts"
    );
    let (exit, log) = node.run_script("a", "client", &script).await;
    assert_eq!(log, format!("lo\npod\nfrom {a}\n1\n"), "{exit:?}");
    server.await.unwrap();
    node.finish(&["a", "b"]).await;
}

/// Pods cache the gateway's MAC address, so a change would interrupt their traffic, including DNS.
#[host_test(Root)]
async fn bridge_mac_address_is_stable() {
    let node = TestNode::new("mac");
    let bridge = Directories::new(node.root.join("runtime")).bridge();
    let address = || fs::read_to_string(format!("/sys/class/net/{bridge}/address")).unwrap();
    node.runtime.ensure_pod_network("10.96.0.0/12".parse().unwrap()).await.unwrap();
    // Read it before the first port is added, which would otherwise change it.
    let before = address();
    node.create_sandbox("a", true).await;
    assert_eq!(address(), before);
    node.create_sandbox("b", true).await;
    assert_eq!(address(), before);
    node.finish(&["a", "b"]).await;
}

#[host_test(Root)]
async fn host_veth_generates_no_ipv6_address() {
    let node = TestNode::new("port");
    node.create_sandbox("a", true).await;
    let namespace = fs::metadata(node.root.join("runtime/live/sandboxes/a/namespace-net")).unwrap();
    let host_veth = Directories::new(fs::canonicalize(node.root.join("runtime")).unwrap())
        .namespace_veth(namespace.ino());
    let settings = Path::new("/proc/sys/net/ipv6/conf");
    if settings.exists() {
        let mode = fs::read_to_string(settings.join(host_veth).join("addr_gen_mode")).unwrap();
        assert_eq!(mode, "1\n");
    }
    node.finish(&["a"]).await;
}

#[host_test(Root)]
async fn each_pod_gets_a_new_network_namespace() {
    let node = TestNode::new("successor");
    let gateway = node
        .runtime
        .ensure_pod_network("10.96.0.0/12".parse().unwrap())
        .await
        .unwrap()
        .unwrap()
        .gateway;
    node.create_sandbox("a", true).await;
    node.create_sandbox("b", true).await;
    let addresses = async || -> [Ipv4Addr; 2] {
        let list = node.runtime.list().await.unwrap();
        [0, 1].map(|index| list[index].ip.clone().unwrap().parse().unwrap())
    };
    let [first, b] = addresses().await;
    // Hold it open so that its inode number is not reused.
    let open = || fs::File::open(node.root.join("runtime/live/sandboxes/a/namespace-net")).unwrap();
    let before = open();
    node.run_script("a", "c", "true").await;
    node.runtime.remove_sandbox("a").await.unwrap();
    // Reusing the ID waits for cleanup of the old sandbox.
    node.create_sandbox("a", true).await;
    assert_ne!(open().metadata().unwrap().ino(), before.metadata().unwrap().ino());
    let [a, _] = addresses().await;
    assert_ne!(a, first);
    let [w, x, y, z] = a.octets();
    let script = format!(
        "ip -4 -o addr show eth0 | tr -s ' ' | cut -d ' ' -f 4; \
         ip link show eth0 | grep -o 'ether [^ ]*'; ip route | wc -l; \
         grep -q eth0 /proc/net/if_inet6 2>/dev/null || echo no IPv6; \
         ping -c 1 -W 5 {gateway} >/dev/null && echo gateway; ping -c 1 -W 5 {b} >/dev/null && \
         echo pod"
    );
    let (_, log) = node.run_script("a", "inside", &script).await;
    assert_eq!(
        log,
        format!("{a}/32\nether 0a:58:{w:02x}:{x:02x}:{y:02x}:{z:02x}\n1\nno IPv6\ngateway\npod\n")
    );
    let (_, log) = node
        .run_script("b", "outside", &format!("ping -c 1 -W 5 {a} >/dev/null && echo pod"))
        .await;
    assert_eq!(log, "pod\n");
    assert!(node.runtime.dial("a", 1).await.is_err());
    node.finish(&["a", "b"]).await;
}

#[host_test(Root)]
async fn pending_data_is_sent_until_the_address_is_reused() {
    // More than the receive window, but within the send buffer: Linux 6.1 blocks at about 15,000.
    const BYTES: usize = 8_000;
    let node = TestNode::new("last");
    // A subnet with a single Pod address.
    let range = "10.251.7.0/30".parse().unwrap();
    let services = "10.96.0.0/12".parse().unwrap();
    node.runtime.choose_network(Some(range), 0, services, &[]).await.unwrap();
    let gateway = node.runtime.ensure_pod_network(services).await.unwrap().unwrap().gateway;
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    // Keep most of the data in the sender's buffer.
    socket.set_recv_buffer_size(1).unwrap();
    socket.bind((gateway, 0).into()).unwrap();
    let listener = socket.listen(2).unwrap();
    let port = listener.local_addr().unwrap().port();
    node.create_sandbox("a", true).await;
    let before = fs::File::open(node.root.join("runtime/live/sandboxes/a/namespace-net")).unwrap();
    let host_veth = Directories::new(fs::canonicalize(node.root.join("runtime")).unwrap())
        .namespace_veth(before.metadata().unwrap().ino());
    node.run_script(
        "a",
        "sender",
        &format!("nc {gateway} {port} -e dd if=/dev/zero bs={BYTES} count=1 status=none"),
    )
    .await;
    node.runtime.remove_sandbox("a").await.unwrap();
    // Wait for cleanup without taking the address.
    node.create_sandbox("a", false).await;
    let mut received = Vec::new();
    listener.accept().await.unwrap().0.read_to_end(&mut received).await.unwrap();
    assert_eq!(received.len(), BYTES);
    node.create_sandbox("b", true).await;
    assert!(
        !Path::new("/sys/class/net").join(host_veth).exists(),
        "the old interface still has the address"
    );
    node.finish(&["a", "b"]).await;
}

#[host_test(Root)]
async fn pod_network_survives_agent_restart() {
    let node = TestNode::new("takeover");
    node.create_sandbox("a", true).await;
    node.create_sandbox("b", true).await;
    let b = node.runtime.list().await.unwrap()[1].ip.clone().unwrap();
    let second = TestNode {
        root: node.root.clone(),
        runtime: LinuxRuntime::open(options(&node.root)).unwrap(),
    };
    let (_, log) =
        second.run_script("a", "c", &format!("ping -c 1 -W 5 {b} >/dev/null && echo pod")).await;
    assert_eq!(log, "pod\n");
    second.finish(&["a", "b"]).await;
}

/// Node ports and Services keep working while the server restarts.
#[host_test(Root)]
async fn rules_persist_until_replaced_after_restart() {
    let node = TestNode::new("rules");
    let range: AddressRange = "10.96.0.0/12".parse().unwrap();
    let gateway = node.runtime.ensure_pod_network(range).await.unwrap().unwrap().gateway;
    let table = Directories::new(fs::canonicalize(node.root.join("runtime")).unwrap()).nft_table();
    let list_rules = || {
        String::from_utf8(
            Command::new("nft").args(["list", "table", "ip", &table]).output().unwrap().stdout,
        )
        .unwrap()
    };
    let with_host_port = |port: u16| {
        let port = HostPort { address: None, protocol: Protocol::Tcp, port };
        Forwarding {
            host_ports: [(port, SocketAddrV4::new(gateway, 80))].into(),
            ..Forwarding::default()
        }
    };
    node.runtime.set_forwarding(&with_host_port(39_482)).await.unwrap();
    let second = TestNode {
        root: node.root.clone(),
        runtime: LinuxRuntime::open(options(&node.root)).unwrap(),
    };
    second.runtime.ensure_pod_network(range).await.unwrap();
    assert!(list_rules().contains("39482"), "{}", list_rules());
    second.runtime.set_forwarding(&with_host_port(39_483)).await.unwrap();
    assert!(list_rules().contains("39483") && !list_rules().contains("39482"), "{}", list_rules());
    second.finish(&[]).await;
}

/// Any Pod could advertise itself as a default router on the bridge.
#[host_test(Root, KernelFile("/proc/sys/net/ipv6"))]
async fn ignores_ipv6_router_advertisements() {
    let file = |interface: &str| format!("/proc/sys/net/ipv6/conf/{interface}/accept_ra");
    let node = TestNode::new("routers");
    node.create_sandbox("a", true).await;
    let bridge = Directories::new(fs::canonicalize(node.root.join("runtime")).unwrap()).bridge();
    assert_eq!(fs::read_to_string(file(&bridge)).unwrap(), "0\n");
    let (_, log) = node.run_script("a", "c", &format!("cat {}", file("eth0"))).await;
    assert_eq!(log, "0\n");
    node.finish(&["a"]).await;
}

#[host_test(Root, Program("nft"))]
async fn masquerades_external_traffic() {
    let node = TestNode::new("nat");
    let external = format!("pwt{}", std::process::id());
    run_ip(&format!("netns add {external}"));
    run_ip(&format!("link add {external}o type veth peer name {external}i netns {external}"));
    run_ip(&format!("addr add 198.51.100.1/30 dev {external}o"));
    run_ip(&format!("link set {external}o up"));
    run_ip(&format!("-n {external} addr add 198.51.100.2/30 dev {external}i"));
    run_ip(&format!("-n {external} link set {external}i up"));
    let namespace = external.clone();
    let (address_sender, address_receiver) = tokio::sync::oneshot::channel();
    let server = std::thread::spawn(move || {
        let file = fs::File::open(format!("/run/netns/{namespace}")).unwrap();
        nix::sched::setns(file, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(
            async {
                let listener = TcpListener::bind("198.51.100.2:0").await.unwrap();
                address_sender.send(listener.local_addr().unwrap()).unwrap();
                serve_once(listener).await;
            },
        );
    });
    node.create_sandbox("a", true).await;
    let address = address_receiver.await.unwrap();
    let (exit, log) = node.run_script("a", "client", &format!("wget -qO- http://{address}/")).await;
    run_ip(&format!("link del {external}o"));
    run_ip(&format!("netns del {external}"));
    // There is no route back to Pods, so a response requires masquerading.
    assert_eq!(log, "from 198.51.100.1\n", "{exit:?}");
    server.join().unwrap();
    let table = Directories::new(node.root.join("runtime")).nft_table();
    node.finish(&["a"]).await;
    let tables = Command::new("nft").args(["list", "tables"]).output().unwrap();
    assert!(!String::from_utf8_lossy(&tables.stdout).contains(&table));
}

/// An HTTP server that responds with its name.
const SERVER_SCRIPT: &str = "while true; do printf 'HTTP/1.0 200 OK\\r\\n\\r\\n%s\\n\
     ' \"$0\" | nc -l -p 8080 -w 5 >/dev/null; done";

#[host_test(Root)]
async fn services_and_host_ports() {
    let node = TestNode::new("svc");
    let range: AddressRange = "10.96.0.0/12".parse().unwrap();
    let network = node.runtime.ensure_pod_network(range).await.unwrap().unwrap();
    for name in ["a", "b", "c"] {
        node.create_sandbox(name, true).await;
    }
    let list = node.runtime.list().await.unwrap();
    let address = |name: &str| -> Ipv4Addr {
        list.iter().find(|sandbox| sandbox.id == name).unwrap().ip.clone().unwrap().parse().unwrap()
    };
    let [a, b, c] = ["a", "b", "c"].map(address);
    assert!(network.range.contains(a) && !range.contains(a));
    for name in ["a", "b"] {
        let mut server = node.container(name, "server", &["sh", "-c", SERVER_SCRIPT, name]);
        server.id = format!("{name}-server");
        node.runtime.start_container(&server).await.unwrap();
    }
    let endpoint = |address: Ipv4Addr| SocketAddrV4::new(address, 8080);
    let service = |last: u8| ServiceAddress {
        address: Ipv4Addr::new(10, 96, 0, last),
        protocol: Protocol::Tcp,
        port: 80,
    };
    let backends = |endpoints: &[SocketAddrV4]| ServiceBackends {
        endpoints: endpoints.to_vec(),
        affinity_seconds: None,
    };
    let mut forwarding = Forwarding { service_range: Some(range), ..Forwarding::default() };
    forwarding.services.insert(service(7), backends(&[endpoint(a)]));
    forwarding.services.insert(service(8), backends(&[endpoint(a), endpoint(b)]));
    forwarding.services.insert(
        service(9),
        ServiceBackends { endpoints: vec![endpoint(a), endpoint(b)], affinity_seconds: Some(60) },
    );
    forwarding.services.insert(service(10), backends(&[]));
    forwarding
        .host_ports
        .insert(HostPort { address: None, protocol: Protocol::Tcp, port: 39_481 }, endpoint(b));
    node.runtime.set_forwarding(&forwarding).await.unwrap();
    node.runtime.set_forwarding(&forwarding).await.unwrap();

    let get = "get() { until wget -qO- http://$1/ 2>/dev/null; do :; done; }; ";
    // Hairpin, then from another Pod: a single endpoint, load balancing and session affinity.
    let (_, log) = node.run_script("a", "itself", &format!("{get} get 10.96.0.7")).await;
    assert_eq!(log, "a\n");
    let script = format!(
        "{get} get 10.96.0.7; while [ \"$(get 10.96.0.8)\" != a ]; do :; done; \
         while [ \"$(get 10.96.0.8)\" != b ]; do :; done; for i in 1 2 3 4 5 6 7 8 9 10; \
         do get 10.96.0.9; done | sort -u | wc -l; for refused in 10.96.0.10 10.96.0.11; \
         do wget -qO- http://$refused/ 2>&1 | grep -o 'Connection refused'; done; get {}:39481",
        network.gateway
    );
    let (_, log) = node.run_script("c", "client", &script).await;
    assert_eq!(log, "a\n1\nConnection refused\nConnection refused\nb\n", "from {c}");
    // Connect from the host. Retry, because the server briefly stops listening between requests.
    let mut stream = loop {
        match tokio::net::TcpStream::connect((network.gateway, 39_481)).await {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                tokio::task::yield_now().await
            }
            connected => break connected.unwrap(),
        }
    };
    let mut response = String::new();
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.ends_with("b\n"), "{response}");
    // The Pod's server takes one connection at a time.
    drop(stream);

    // Remove an endpoint and a Service.
    forwarding.services.insert(service(8), backends(&[endpoint(b)]));
    forwarding.services.insert(
        service(9),
        ServiceBackends { endpoints: vec![endpoint(b)], affinity_seconds: Some(60) },
    );
    forwarding.services.remove(&service(7));
    node.runtime.set_forwarding(&forwarding).await.unwrap();
    let script = format!(
        "{get} get 10.96.0.8; get 10.96.0.9; wget -qO- http://10.96.0.7/ 2>&1 | grep -o \
         'Connection refused'"
    );
    let (_, log) = node.run_script("c", "again", &script).await;
    assert_eq!(log, "b\nb\nConnection refused\n");
    // If the table is deleted externally, the next update reinstalls it.
    let table = Directories::new(fs::canonicalize(node.root.join("runtime")).unwrap()).nft_table();
    let flush_status = Command::new("nft").args(["flush", "table", "ip", &table]).status().unwrap();
    assert!(flush_status.success());
    assert!(
        Command::new("nft").args(["delete", "table", "ip", &table]).status().unwrap().success()
    );
    forwarding.services.insert(service(7), backends(&[endpoint(a)]));
    node.runtime.set_forwarding(&forwarding).await.unwrap();
    let (_, log) =
        node.run_script("c", "healed", &format!("{get} get 10.96.0.7; get 10.96.0.8")).await;
    assert_eq!(log, "a\nb\n");
    // So does the periodic check.
    assert!(
        Command::new("nft").args(["delete", "table", "ip", &table]).status().unwrap().success()
    );
    node.runtime.restore_forwarding().await.unwrap();
    assert_eq!(node.run_script("c", "restored", &format!("{get} get 10.96.0.7")).await.1, "a\n");
    let bridge = Directories::new(fs::canonicalize(node.root.join("runtime")).unwrap()).bridge();
    for (name, damage) in [("flushed", "address flush"), ("deleted", "link delete")] {
        run_ip(&format!("{damage} dev {bridge}"));
        node.runtime.restore_forwarding().await.unwrap();
        assert_eq!(
            node.run_script("c", name, &format!("{get} get 10.96.0.7")).await.1,
            "a\n",
            "{damage}"
        );
    }
    node.runtime.set_forwarding(&Forwarding::default()).await.unwrap();
    let listing = Command::new("nft").args(["list", "table", "ip", &table]).output().unwrap();
    let rules = String::from_utf8(listing.stdout).unwrap();
    assert!(!rules.contains("10.96.") && !rules.contains("39481"), "{rules}");
    node.finish(&["a", "b", "c"]).await;
    let tables = Command::new("nft").args(["list", "tables"]).output().unwrap();
    assert!(!String::from_utf8_lossy(&tables.stdout).contains(&table));
}

/// An external network namespace at 198.51.100.6, which sees the host as 198.51.100.5.
struct ExternalNetwork(String);

impl ExternalNetwork {
    fn new() -> Self {
        let outside = ExternalNetwork(format!("pwo{}", std::process::id()));
        let name = &outside.0;
        run_ip(&format!("netns add {name}"));
        run_ip(&format!("link add {name}o type veth peer name {name}i netns {name}"));
        run_ip(&format!("addr add 198.51.100.5/30 dev {name}o"));
        run_ip(&format!("link set {name}o up"));
        run_ip(&format!("-n {name} addr add 198.51.100.6/30 dev {name}i"));
        run_ip(&format!("-n {name} link set {name}i up"));
        outside
    }

    fn run_shell(&self, script: &str) -> String {
        let output = Command::new("ip")
            .args(["netns", "exec", &self.0, "sh", "-c", script])
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap()
    }
}

/// Cleans up even if the test fails.
impl Drop for ExternalNetwork {
    fn drop(&mut self) {
        for arguments in [format!("link del {}o", self.0), format!("netns del {}", self.0)] {
            let _ = Command::new("ip").args(arguments.split(' ')).status();
        }
    }
}

/// An HTTP server that responds with its name and the client's address.
const ECHO_CLIENT_SCRIPT: &str = "mkdir -p /www/cgi-bin; printf '#!/bin/sh\\necho; \
     echo \"%s $REMOTE_ADDR\" | tr -d \"]:f[\"\\n' \"$0\" > /www/cgi-bin/who; \
     chmod +x /www/cgi-bin/who; exec httpd -f -p 8080 -h /www";
/// `get` fetches once, `often` prints the distinct responses of many fetches, and `silent` checks
/// for a timeout.
const CLIENT_FUNCTIONS: &str = "get() { busybox timeout 30 busybox wget -qO- \
     http://$1/cgi-bin/who; }; often() { for i in 1 2 3 4 5 6 7 8 9 10 11 12; do get $1; \
     done | sort -u; }; silent() { (busybox timeout 1 busybox wget -qO- http://$1/cgi-bin/who; \
     exit $?) >/dev/null 2>&1; [ $? -gt 1 ] && echo silence; }; ";

#[host_test(Root)]
async fn local_traffic_policy_uses_local_endpoints() {
    let node = TestNode::new("here");
    let range: AddressRange = "10.96.0.0/12".parse().unwrap();
    let gateway = node.runtime.ensure_pod_network(range).await.unwrap().unwrap().gateway;
    for name in ["a", "b", "c"] {
        node.create_sandbox(name, true).await;
    }
    for name in ["a", "b"] {
        node.runtime
            .start_container(&node.container(
                name,
                "server",
                &["sh", "-c", ECHO_CLIENT_SCRIPT, name],
            ))
            .await
            .unwrap();
    }
    let list = node.runtime.list().await.unwrap();
    let [a, b, c] = ["a", "b", "c"].map(|name| -> SocketAddrV4 {
        let address = list.iter().find(|sandbox| sandbox.id == name).unwrap().ip.clone().unwrap();
        SocketAddrV4::new(address.parse().unwrap(), 8080)
    });
    let service =
        ServiceAddress { address: Ipv4Addr::new(10, 96, 0, 7), protocol: Protocol::Tcp, port: 80 };
    // `b` simulates a Pod on another node.
    let build_forwarding = |local_endpoints: &[SocketAddrV4]| {
        let mut forwarding = Forwarding { service_range: Some(range), ..Forwarding::default() };
        forwarding
            .services
            .insert(service, ServiceBackends { endpoints: vec![a, b], affinity_seconds: None });
        forwarding.node_ports.insert((Protocol::Tcp, 30_481), service);
        forwarding.local_traffic.insert(
            service,
            LocalTraffic {
                endpoints: local_endpoints.to_vec(),
                from_pods: true,
                from_outside: true,
            },
        );
        forwarding
    };
    node.runtime.set_forwarding(&build_forwarding(&[a])).await.unwrap();
    let outside = ExternalNetwork::new();

    // A Pod that connects to its own node's port reaches all endpoints.
    let reach_all = format!(
        "for name in a b; do until get {gateway}:30481 | grep -q \"^$name \"; do :; done; \
         done 2>/dev/null; echo all"
    );
    let ready =
        format!("for server in {a} {b}; do until get $server; do :; done; done >/dev/null 2>&1");
    let (_, log) = node
        .run_script(
            "c",
            "client",
            &format!("{CLIENT_FUNCTIONS}{ready}; often 10.96.0.7; {reach_all}"),
        )
        .await;
    assert_eq!(log, format!("a {}\nall\n", c.ip()));
    assert_eq!(
        outside.run_shell(&format!("{CLIENT_FUNCTIONS}often 198.51.100.5:30481")),
        "a 198.51.100.6\n"
    );

    // Remove the last local endpoint.
    node.runtime.set_forwarding(&build_forwarding(&[])).await.unwrap();
    let (_, log) = node
        .run_script("c", "again", &format!("{CLIENT_FUNCTIONS}silent 10.96.0.7; {reach_all}"))
        .await;
    assert_eq!(log, "silence\nall\n");
    assert_eq!(
        outside.run_shell(&format!("{CLIENT_FUNCTIONS}silent 198.51.100.5:30481")),
        "silence\n"
    );
    drop(outside);
    node.finish(&["a", "b", "c"]).await;
}
