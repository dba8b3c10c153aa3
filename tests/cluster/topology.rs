//! The machines: three with a server and an etcd member, four with an agent, and the balancer between them.
//!
//! In: failures. Out: a cluster as docs/operations.md describes it, and what fails in it. Never: a process that outlives its machine.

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
use piecework_store::{EtcdOptions, EtcdStore, etcd::EtcdTls};
use tempfile::TempDir;
use tokio::{net::TcpListener, sync::watch};

use crate::{
    balancer,
    etcd_certificates::certificates,
    etcd_fixture::{MemberTls, arguments},
    failures::Failure,
    fixture::PIECEWORK,
    network::{Machine, SWITCH, make_token, within_a_minute},
};

pub const SERVERS: usize = 3;
pub const AGENTS: usize = 4;

pub struct Sites {
    servers: Vec<Site>,
    agents: Vec<Machine>,
    healthy: watch::Sender<Vec<bool>>,
    directory: TempDir,
}

/// A machine with a server and an etcd member.
struct Site {
    machine: Machine,
    member_arguments: Vec<String>,
    member: Option<Child>,
    server_arguments: Vec<String>,
    server: Option<Child>,
}

fn etcd_urls() -> Vec<String> {
    (1..=SERVERS).map(|number| format!("https://10.77.0.{number}:2379")).collect()
}

impl Sites {
    /// All machines and etcd.
    pub fn new() -> Self {
        // In memory: etcd syncs every write, and this is no test of the disk.
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let place = directory.path();
        let (tls, flags) = certificates(place, &["10.77.0.1", "10.77.0.2", "10.77.0.3"]);
        let mut servers: Vec<Site> = (1..=SERVERS).map(|number| Site::new(place, number, &tls, &flags)).collect();
        for site in &mut servers {
            site.start_member();
        }
        let agents = (1..=AGENTS).map(|number| Machine::start(place, &format!("agent{number}"), (SERVERS + number) as u8)).collect();
        Sites { servers, agents, healthy: watch::Sender::new(vec![true; SERVERS]), directory }
    }

    /// The store, as one more process has it.
    pub async fn store(&self) -> Arc<EtcdStore> {
        let read = |name: &str| fs::read_to_string(self.directory.path().join(name)).unwrap();
        let tls = EtcdTls { ca: Some(read("ca.crt")), client: Some((read("client.crt"), read("client.key"))) };
        EtcdStore::open(EtcdOptions { tls, ..EtcdOptions::new(etcd_urls(), "observer".into()) }).await.unwrap()
    }

    /// Servers, balancer, agents.
    pub async fn start(&mut self) {
        for site in &mut self.servers {
            site.start_server();
        }
        let addresses: Vec<SocketAddr> = (1..=SERVERS).map(|number| format!("10.77.0.{number}:6443").parse().unwrap()).collect();
        let listener = TcpListener::bind(format!("{SWITCH}:6443")).await.unwrap();
        tokio::spawn(balancer::serve(listener, addresses, self.healthy.subscribe()));
        let (token, hash) = make_token(self.directory.path(), &self.servers[0].machine.data);
        for agent in &mut self.agents {
            agent.start_agent(&["--token-file", token.to_str().unwrap(), "--ca-cert-hash", &hash]);
        }
    }

    /// The administrator at each of the servers.
    pub async fn clients(&self) -> Vec<Client> {
        let mut clients = Vec::new();
        for site in &self.servers {
            let kubeconfig = Kubeconfig::read_from(site.machine.data.join("kubeconfig")).unwrap();
            clients.push(Client::try_from(Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await.unwrap()).unwrap());
        }
        clients
    }

    fn health(&self, server: usize, healthy: bool) {
        self.healthy.send_modify(|all| all[server] = healthy);
    }

    pub fn begin(&mut self, failure: Failure) {
        match failure {
            Failure::KillServer(number) => {
                self.health(number, false);
                kill_now(&mut self.servers[number].server);
            }
            Failure::PauseServer(number) => {
                self.health(number, false);
                self.servers[number].signal(Signal::SIGSTOP);
            }
            Failure::KillEtcd(number) => kill_now(&mut self.servers[number].member),
            Failure::CutServer(number) => {
                self.health(number, false);
                self.servers[number].machine.connect(false);
            }
            Failure::KillAgent(number) => self.agents[number].kill_agent(),
            Failure::CutAgent(number) => self.agents[number].connect(false),
        }
    }

    pub fn end(&mut self, failure: Failure) {
        match failure {
            Failure::KillServer(number) => {
                self.servers[number].start_server();
                self.health(number, true);
            }
            Failure::PauseServer(number) => {
                self.servers[number].signal(Signal::SIGCONT);
                self.health(number, true);
            }
            Failure::KillEtcd(number) => self.servers[number].start_member(),
            Failure::CutServer(number) => {
                self.servers[number].machine.connect(true);
                self.health(number, true);
            }
            Failure::KillAgent(number) => self.agents[number].start_agent(&[]),
            Failure::CutAgent(number) => self.agents[number].connect(true),
        }
    }

    pub fn stop(&mut self) {
        for agent in &mut self.agents {
            agent.stop_agent();
        }
        for site in &mut self.servers {
            kill_now(&mut site.server);
            kill_now(&mut site.member);
        }
    }
}

fn kill_now(process: &mut Option<Child>) {
    if let Some(mut process) = process.take() {
        process.kill().unwrap();
        process.wait().unwrap();
    }
}

impl Site {
    fn new(directory: &Path, number: usize, tls: &MemberTls, etcd_flags: &[String]) -> Self {
        let machine = Machine::bare(directory, &format!("server{number}"), number as u8);
        let peer = |number: usize| format!("http://10.77.0.{number}:2380");
        let cluster: Vec<String> = (1..=SERVERS).map(|number| format!("m{number}={}", peer(number))).collect();
        let data = machine.data.join("etcd");
        let member_arguments =
            arguments(&format!("m{number}"), &data, &etcd_urls()[number - 1], &peer(number), &cluster.join(","), Some(tls));
        let mut server_arguments: Vec<String> =
            ["server", "--no-agent", "--node-monitor-grace-period=10s", "--node-monitor-period=1s"].map(str::to_owned).into();
        server_arguments.push(format!("--listen={}:6443", machine.address));
        server_arguments.push(format!("--tls-san={SWITCH}"));
        server_arguments.push(format!("--store=etcd={}", etcd_urls().join(",")));
        server_arguments.push(format!("--data-dir={}", machine.data.display()));
        server_arguments.extend(etcd_flags.iter().cloned());
        Site { machine, member_arguments, member: None, server_arguments, server: None }
    }

    fn log(&self) -> PathBuf {
        self.machine.data.with_extension("log")
    }

    fn start_member(&mut self) {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.machine.data.join("etcd.log")).unwrap();
        let mut command = self.machine.inside("etcd");
        command.args(&self.member_arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.member = Some(command.spawn().expect("etcd is not installed: run scripts/setup test"));
    }

    /// Comes back when it says that it is ready.
    fn start_server(&mut self) {
        let log = fs::OpenOptions::new().create(true).append(true).open(self.log()).unwrap();
        let mut command = self.machine.inside(PIECEWORK);
        let mut server = command.args(&self.server_arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn().unwrap();
        let mut output = BufReader::new(server.stdout.take().unwrap());
        self.server = Some(server);
        let said = within_a_minute(move || {
            let mut line = String::new();
            output.read_line(&mut line).unwrap();
            line
        });
        let said = said.unwrap_or_default();
        assert!(said.starts_with("ready: "), "{} said {said:?}: {}", self.machine.name, fs::read_to_string(self.log()).unwrap());
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.server.as_ref().unwrap().id() as i32), signal).unwrap();
    }
}
