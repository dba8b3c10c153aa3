//! Tests Pod networking with Debian's `bridge` and `host-local` CNI plugins.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddrV4},
    process::Command,
};

use piecework_harness::host_test;
use piecework_runtime::{
    Runtime,
    forwarding::{AddressRange, Forwarding, Protocol, ServiceAddress, ServiceBackends},
    linux::{LinuxRuntime, cni::CniPaths},
};

use crate::support::{TestNode, options, sandbox};

const PLUGINS: &str = "/usr/lib/cni";
/// A minimal sequential HTTP server.
const SERVER_SCRIPT: &str = "while true; do printf 'HTTP/1.0 200 OK\\r\\n\\r\\nanswer\\n\
     ' | nc -l -p 8080 -w 5 >/dev/null; done";

/// Deletes the plugin's bridge on drop. Plugins leave it behind, and its subnet would conflict with
/// later tests.
struct BridgeGuard(String);

impl Drop for BridgeGuard {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["link", "delete", &self.0]).status();
    }
}

#[host_test(Root, Program("/usr/lib/cni/bridge"))]
async fn plugins_assign_addresses_and_services_work() {
    let directory = tempfile::tempdir().unwrap();
    let configurations = directory.path().join("net.d");
    fs::create_dir(&configurations).unwrap();
    let bridge = format!("pwn{}", std::process::id());
    let _bridge_guard = BridgeGuard(bridge.clone());
    let paths = CniPaths {
        configurations: configurations.clone(),
        plugins: vec!["/nonexistent".into(), PLUGINS.into()],
    };
    let mut node = TestNode::with_network("cni", Some(paths));
    let range: AddressRange = "10.96.0.0/12".parse().unwrap();
    node.runtime.ensure_pod_network(range).await.unwrap().unwrap();
    let error = node.runtime.create_sandbox(&sandbox("a", true)).await.unwrap_err().to_string();
    assert!(error.contains("no CNI configuration in"), "{error}");
    let leases = directory.path().join("leases");
    let configuration = format!(
        r#"{{"cniVersion": "0.4.0", "name": "{bridge}", "plugins": [{{"type": "bridge", "bridge": "{bridge}", "isDefaultGateway": true,
            "ipam": {{"type": "host-local", "dataDir": "{}", "ranges": [[{{"subnet": "10.254.94.0/24"}}]]}}}}, {{"type": "tuning"}}]}}"#,
        leases.display()
    );
    fs::write(configurations.join("10-test.conflist"), configuration.replace("tuning", "mistyped"))
        .unwrap();
    assert!(
        node.runtime
            .create_sandbox(&sandbox("a", true))
            .await
            .unwrap_err()
            .to_string()
            .contains("no CNI plugin \"mistyped\"")
    );
    fs::write(configurations.join("10-test.conflist"), configuration).unwrap();

    let mut addresses = Vec::new();
    for name in ["a", "b"] {
        let status = node.runtime.create_sandbox(&sandbox(name, true)).await.unwrap();
        addresses.push(status.ip.unwrap().parse::<Ipv4Addr>().unwrap());
    }
    let [a, b] = addresses[..] else { panic!("{addresses:?}") };
    assert!(
        [a, b].iter().all(|address| address.octets()[..3] == [10, 254, 94]) && a != b,
        "{a} {b}"
    );
    let mut server = node.container("a", "server", &["sh", "-c", SERVER_SCRIPT]);
    server.id = "a-server".into();
    node.runtime.start_container(&server).await.unwrap();
    let service =
        ServiceAddress { address: Ipv4Addr::new(10, 96, 0, 7), protocol: Protocol::Tcp, port: 80 };
    let mut forwarding = Forwarding { service_range: Some(range), ..Forwarding::default() };
    forwarding.services.insert(
        service,
        ServiceBackends { endpoints: vec![SocketAddrV4::new(a, 8080)], affinity_seconds: None },
    );
    node.runtime.set_forwarding(&forwarding).await.unwrap();
    let get = "get() { until wget -qO- http://$1/ 2>/dev/null; do :; done; }; ";
    let script = format!(
        "{get} get {a}:8080; get 10.96.0.7; wget -qO- http://10.96.0.8/ 2>&1 | grep -o \
         'Connection refused'; grep -c '^{b}' /etc/hosts"
    );
    assert_eq!(
        node.run_script("b", "other", &script).await.1,
        "answer\nanswer\nConnection refused\n1\n"
    );
    assert_eq!(
        node.run_script("a", "itself", &format!("{get} get 10.96.0.7")).await.1,
        "answer\n",
        "hairpin connection"
    );

    // A restarted runtime releases the addresses even if it no longer uses CNI.
    node.runtime = LinuxRuntime::open(options(&node.root)).unwrap();
    assert_eq!(
        node.runtime
            .list()
            .await
            .unwrap()
            .iter()
            .filter_map(|sandbox| sandbox.ip.clone())
            .collect::<Vec<_>>(),
        [a.to_string(), b.to_string()]
    );
    node.runtime.remove_sandbox("b").await.unwrap();
    let lease_count = || {
        fs::read_dir(leases.join(&bridge))
            .unwrap()
            .filter(|file| file.as_ref().unwrap().file_name().to_string_lossy().starts_with("10."))
            .count()
    };
    node.finish(&["a", "b"]).await;
    assert_eq!(lease_count(), 0);
}
