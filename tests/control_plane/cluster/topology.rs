//! The cluster of docs/operations/high-availability.md: three hosts with a server and an etcd
//! member, four hosts with an agent, a load balancer, PostgreSQL and a bucket. Also injects
//! failures into it.

use std::{
    fs,
    io::{BufRead, BufReader},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::Arc,
};

use kube::{Client, Config, config::Kubeconfig};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use piecework_fixture::{
    SharedHistory, binary_path,
    etcd::{MemberTls, build_member_arguments},
    etcd_certificates::write_certificates,
    network::{SWITCH, TestHost, create_token, run_with_timeout},
};
use piecework_store::{EtcdOptions, EtcdStore, etcd::EtcdTls};
use tempfile::TempDir;
use tokio::{net::TcpListener, sync::watch};

use crate::{balancer, failures::Failure};

/// Number of hosts with a server and an etcd member.
pub const SERVERS: usize = 3;
/// Number of hosts with an agent.
pub const AGENTS: usize = 4;

/// The hosts and processes of the test cluster.
pub struct Topology {
    servers: Vec<ControlPlaneHost>,
    agents: Vec<TestHost>,
    healthy: watch::Sender<Vec<bool>>,
    _shared: SharedHistory,
    directory: TempDir,
}

/// A host with a server and an etcd member.
struct ControlPlaneHost {
    host: TestHost,
    member_arguments: Vec<String>,
    member: Option<Child>,
    server_arguments: Vec<String>,
    server_variables: Vec<(String, String)>,
    server: Option<Child>,
}

fn etcd_urls() -> Vec<String> {
    (1..=SERVERS).map(|number| format!("https://10.77.0.{number}:2379")).collect()
}

impl Topology {
    /// Creates all hosts and starts etcd.
    pub fn new() -> Self {
        // Use tmpfs, because etcd syncs every write.
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let root = directory.path();
        let (tls, flags) = write_certificates(root, &["10.77.0.1", "10.77.0.2", "10.77.0.3"]);
        let mut servers: Vec<ControlPlaneHost> =
            (1..=SERVERS).map(|number| ControlPlaneHost::new(root, number, &tls, &flags)).collect();
        let shared = SharedHistory::start_at(SWITCH);
        for control_plane in &mut servers {
            control_plane.server_arguments.extend(shared.flags());
            control_plane.server_variables = shared.variables();
            control_plane.start_member();
        }
        let agents = (1..=AGENTS)
            .map(|number| {
                TestHost::start(root, &format!("agent{number}"), (SERVERS + number) as u8)
            })
            .collect();
        let healthy = watch::Sender::new(vec![true; SERVERS]);
        Topology { servers, agents, healthy, _shared: shared, directory }
    }

    /// Opens a direct connection to the store.
    pub async fn open_store(&self) -> Arc<EtcdStore> {
        let read = |name: &str| fs::read_to_string(self.directory.path().join(name)).unwrap();
        let tls = EtcdTls {
            ca: Some(read("ca.crt")),
            client: Some((read("client.crt"), read("client.key"))),
        };
        EtcdStore::open(EtcdOptions { tls, ..EtcdOptions::new(etcd_urls(), "observer".into()) })
            .await
            .unwrap()
    }

    /// Starts the servers, the load balancer and the agents.
    pub async fn start(&mut self) {
        for control_plane in &mut self.servers {
            control_plane.start_server();
        }
        let addresses: Vec<SocketAddr> =
            (1..=SERVERS).map(|number| format!("10.77.0.{number}:6443").parse().unwrap()).collect();
        let listener = TcpListener::bind(format!("{SWITCH}:6443")).await.unwrap();
        tokio::spawn(balancer::serve(listener, addresses, self.healthy.subscribe()));
        let (token, hash) = create_token(self.directory.path(), &self.servers[0].host.data);
        for agent in &mut self.agents {
            agent.start_agent(&["--token-file", token.to_str().unwrap(), "--ca-cert-hash", &hash]);
        }
    }

    /// Returns an admin client for each server.
    pub async fn build_clients(&self) -> Vec<Client> {
        let mut clients = Vec::new();
        for control_plane in &self.servers {
            let kubeconfig =
                Kubeconfig::read_from(control_plane.host.data.join("kubeconfig")).unwrap();
            clients.push(
                Client::try_from(
                    Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await.unwrap(),
                )
                .unwrap(),
            );
        }
        clients
    }

    fn set_healthy(&self, server: usize, healthy: bool) {
        self.healthy.send_modify(|health| health[server] = healthy);
    }

    /// Starts a failure, which lasts until [`Self::recover`].
    pub fn inject(&mut self, failure: Failure) {
        match failure {
            Failure::KillServer(number) => {
                self.set_healthy(number, false);
                kill_now(&mut self.servers[number].server);
            }
            Failure::PauseServer(number) => {
                self.set_healthy(number, false);
                self.servers[number].signal(Signal::SIGSTOP);
            }
            Failure::KillEtcd(number) => kill_now(&mut self.servers[number].member),
            Failure::PartitionServer(number) => {
                self.set_healthy(number, false);
                self.servers[number].host.set_connected(false);
            }
            Failure::KillAgent(number) => self.agents[number].kill_agent(),
            Failure::PartitionAgent(number) => self.agents[number].set_connected(false),
        }
    }

    /// Ends a failure by restarting, resuming or reconnecting the affected component.
    pub fn recover(&mut self, failure: Failure) {
        match failure {
            Failure::KillServer(number) => {
                self.servers[number].start_server();
                self.set_healthy(number, true);
            }
            Failure::PauseServer(number) => {
                self.servers[number].signal(Signal::SIGCONT);
                self.set_healthy(number, true);
            }
            Failure::KillEtcd(number) => self.servers[number].start_member(),
            Failure::PartitionServer(number) => {
                self.servers[number].host.set_connected(true);
                self.set_healthy(number, true);
            }
            Failure::KillAgent(number) => self.agents[number].start_agent(&[]),
            Failure::PartitionAgent(number) => self.agents[number].set_connected(true),
        }
    }

    /// Stops the agents gracefully, then kills the servers and etcd.
    pub fn stop(&mut self) {
        for agent in &mut self.agents {
            agent.stop_agent();
        }
        for control_plane in &mut self.servers {
            kill_now(&mut control_plane.server);
            kill_now(&mut control_plane.member);
        }
    }
}

fn kill_now(process: &mut Option<Child>) {
    if let Some(mut process) = process.take() {
        process.kill().unwrap();
        process.wait().unwrap();
    }
}

impl ControlPlaneHost {
    fn new(directory: &Path, number: usize, tls: &MemberTls, etcd_flags: &[String]) -> Self {
        let host = TestHost::bare(directory, &format!("server{number}"), number as u8);
        let peer = |number: usize| format!("http://10.77.0.{number}:2380");
        let cluster: Vec<String> =
            (1..=SERVERS).map(|number| format!("m{number}={}", peer(number))).collect();
        let data = host.data.with_extension("etcd");
        let member_arguments = build_member_arguments(
            &format!("m{number}"),
            &data,
            &etcd_urls()[number - 1],
            &peer(number),
            &cluster.join(","),
            Some(tls),
        );
        let mut server_arguments: Vec<String> =
            ["server", "--no-agent", "--node-monitor-grace-period=10s", "--node-monitor-period=1s"]
                .map(str::to_owned)
                .into();
        server_arguments.push(format!("--listen={}:6443", host.address));
        server_arguments.push(format!("--tls-san={SWITCH}"));
        server_arguments.push(format!("--store=etcd={}", etcd_urls().join(",")));
        server_arguments.push(format!("--data-dir={}", host.data.display()));
        server_arguments.extend(etcd_flags.iter().cloned());
        ControlPlaneHost {
            host,
            member_arguments,
            member: None,
            server_arguments,
            server_variables: Vec::new(),
            server: None,
        }
    }

    fn log_path(&self) -> PathBuf {
        self.host.data.with_extension("log")
    }

    fn start_member(&mut self) {
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.host.data.with_extension("etcd.log"))
            .unwrap();
        let mut command = self.host.command("etcd");
        command.args(&self.member_arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.member = Some(command.spawn().expect("etcd is not installed: run scripts/setup test"));
    }

    /// Starts the server and waits until it is ready.
    fn start_server(&mut self) {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.log_path()).unwrap();
        let mut command = self.host.command(binary_path());
        let mut server = command
            .args(&self.server_arguments)
            .envs(self.server_variables.iter().cloned())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .unwrap();
        let mut output = BufReader::new(server.stdout.take().unwrap());
        self.server = Some(server);
        let first_line = run_with_timeout(move || {
            let mut line = String::new();
            output.read_line(&mut line).unwrap();
            line
        });
        let first_line = first_line.unwrap_or_default();
        assert!(
            first_line.starts_with("ready: "),
            "{} printed {first_line:?}: {}",
            self.host.name,
            fs::read_to_string(self.log_path()).unwrap()
        );
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.server.as_ref().unwrap().id() as i32), signal).unwrap();
    }
}
