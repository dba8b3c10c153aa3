//! Pods whose network is made by CNI plugins: Debian's `bridge` and `host-local`.
//!
//! In: a configuration as an administrator writes it. Out: its addresses, and Services all the same. Never: an address that stays taken.
#![allow(clippy::unwrap_used)]

mod support;

use std::{
    fs,
    net::{Ipv4Addr, SocketAddrV4},
    process::Command,
};

use piecework_harness::{host_test, main};
use piecework_runtime::{
    Runtime,
    forwarding::{AddressRange, Delivery, Forwarding, Protocol, Virtual},
    linux::{LinuxRuntime, cni::Places},
};
use support::{Node, options, sandbox};

const PLUGINS: &str = "/usr/lib/cni";
/// Answers one request after the other.
const ANSWERING: &str = "while true; do printf 'HTTP/1.0 200 OK\\r\\n\\r\\nanswer\\n' | nc -l -p 8080 -w 5 >/dev/null; done";

/// The plugin's, which nobody removes but the administrator; after a failure too, or its addresses would be in the next test's way.
struct Bridge(String);

impl Drop for Bridge {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["link", "delete", &self.0]).status();
    }
}

#[host_test(Root, Program("/usr/lib/cni/bridge"))]
async fn plugins_give_addresses_and_services_are_reached() {
    let directory = tempfile::tempdir().unwrap();
    let configurations = directory.path().join("net.d");
    fs::create_dir(&configurations).unwrap();
    let bridge = format!("pwn{}", std::process::id());
    let _removed = Bridge(bridge.clone());
    let places = Places { configurations: configurations.clone(), plugins: vec!["/nonexistent".into(), PLUGINS.into()] };
    let mut node = Node::with_network("cni", Some(places));
    let range: AddressRange = "10.96.0.0/12".parse().unwrap();
    node.runtime.pod_network(range).await.unwrap().unwrap();
    let refused = node.runtime.create_sandbox(&sandbox("a", true)).await.unwrap_err().to_string();
    assert!(refused.contains("no CNI configuration in"), "{refused}");
    let leases = directory.path().join("leases");
    let configuration = format!(
        r#"{{"cniVersion": "0.4.0", "name": "{bridge}", "plugins": [{{"type": "bridge", "bridge": "{bridge}", "isDefaultGateway": true,
            "ipam": {{"type": "host-local", "dataDir": "{}", "ranges": [[{{"subnet": "10.254.94.0/24"}}]]}}}}, {{"type": "tuning"}}]}}"#,
        leases.display()
    );
    fs::write(configurations.join("10-test.conflist"), configuration.replace("tuning", "mistyped")).unwrap();
    assert!(node.runtime.create_sandbox(&sandbox("a", true)).await.unwrap_err().to_string().contains("no CNI plugin \"mistyped\""));
    fs::write(configurations.join("10-test.conflist"), configuration).unwrap();

    let mut addresses = Vec::new();
    for name in ["a", "b"] {
        let status = node.runtime.create_sandbox(&sandbox(name, true)).await.unwrap();
        addresses.push(status.ip.unwrap().parse::<Ipv4Addr>().unwrap());
    }
    let [a, b] = addresses[..] else { panic!("{addresses:?}") };
    assert!([a, b].iter().all(|address| address.octets()[..3] == [10, 254, 94]) && a != b, "{a} {b}");
    let mut server = node.container("a", "server", &["sh", "-c", ANSWERING]);
    server.id = "a-server".into();
    node.runtime.start_container(&server).await.unwrap();
    let service = Virtual { address: Ipv4Addr::new(10, 96, 0, 7), protocol: Protocol::Tcp, port: 80 };
    let mut forwarding = Forwarding { virtual_range: Some(range), ..Forwarding::default() };
    forwarding.services.insert(service, Delivery { endpoints: vec![SocketAddrV4::new(a, 8080)], sticky_seconds: None });
    node.runtime.forward(&forwarding).await.unwrap();
    let get = "get() { until wget -qO- http://$1/ 2>/dev/null; do :; done; }; ";
    let script = format!(
        "{get} get {a}:8080; get 10.96.0.7; wget -qO- http://10.96.0.8/ 2>&1 | grep -o 'Connection refused'; grep -c '^{b}' /etc/hosts"
    );
    assert_eq!(node.shell("b", "other", &script).await.1, "answer\nanswer\nConnection refused\n1\n");
    assert_eq!(node.shell("a", "itself", &format!("{get} get 10.96.0.7")).await.1, "answer\n", "a Pod that meets itself");

    // Whoever comes later, and has another network in mind, gives back what was given.
    node.runtime = LinuxRuntime::open(options(&node.root)).unwrap();
    assert_eq!(
        node.runtime.list().await.unwrap().iter().filter_map(|sandbox| sandbox.ip.clone()).collect::<Vec<_>>(),
        [a.to_string(), b.to_string()]
    );
    node.runtime.remove_sandbox("b").await.unwrap();
    let left = || {
        fs::read_dir(leases.join(&bridge))
            .unwrap()
            .filter(|file| file.as_ref().unwrap().file_name().to_string_lossy().starts_with("10."))
            .count()
    };
    node.finish(&["a", "b"]).await;
    assert_eq!(left(), 0);
}
