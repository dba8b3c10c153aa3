//! The machines, processes and network of a round.
//!
//! The agent, the client and the driver each reach the server at another loopback address, so that
//! the firewall can cut off one of them. In some rounds the client's address is that of a proxy.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{Node, Pod},
};
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, ListParams, Patch, PatchParams},
};
use serde_json::json;
use tokio::process::Command;

use super::{
    machine::{Machine, execute, kill_child},
    plan::{Cut, Entry, Peer, Plan, Role},
    proxy::Proxy,
};
use crate::{
    AgentMode,
    process::{Process, connect},
    wait::wait_for_event,
};

const NODE: &str = "worker";
const LISTEN_ADDRESS: &str = "0.0.0.0";
const SERVER_PORT: u16 = 6443;
const PROXY_PORT: u16 = 6444;
const AGENT_ADDRESS: &str = "127.0.0.2";
const CLIENT_ADDRESS: &str = "127.0.0.3";
/// A node with a loopback address gets no serving certificate.
const NODE_ADDRESS: &str = "192.0.2.1";

struct Host {
    machine: Machine,
    daemon: Option<Process>,
}

pub struct Cluster<'a> {
    program: &'a Path,
    directory: &'a Path,
    plan: &'a Plan,
    /// The server's host, followed by that of a separate agent.
    hosts: Vec<Host>,
    proxy: Option<Proxy>,
}

impl<'a> Cluster<'a> {
    pub fn new(program: &'a Path, directory: &'a Path, plan: &'a Plan) -> Self {
        Self { program, directory, plan, hosts: Vec::new(), proxy: None }
    }

    pub async fn start(&mut self) -> Result<()> {
        execute(Command::new("ip").args(["link", "set", "lo", "up"])).await?;
        self.add_host(Role::Server, "server").await?;
        if self.plan.entry == Entry::Run {
            return Ok(());
        }
        let port = if self.plan.has_proxy { PROXY_PORT } else { SERVER_PORT };
        if self.plan.has_proxy {
            let proxy = Proxy::start((CLIENT_ADDRESS, port), ("127.0.0.1", SERVER_PORT));
            self.proxy = Some(proxy.await.context("failed to start the proxy")?);
        }
        let kubeconfig = fs::read_to_string(self.machine(Role::Server).kubeconfig()?)?.replace(
            &format!("{LISTEN_ADDRESS}:{SERVER_PORT}"),
            &format!("{CLIENT_ADDRESS}:{port}"),
        );
        ensure!(kubeconfig.contains(CLIENT_ADDRESS), "the kubeconfig has an unexpected address");
        fs::write(self.directory.join("kubeconfig"), kubeconfig)?;
        if self.plan.agent == AgentMode::Separate {
            execute(Command::new("ip").args(["address", "add", NODE_ADDRESS, "dev", "lo"])).await?;
            let token = execute(&mut self.build_local(&["token", "create"])?).await?;
            fs::write(self.directory.join("token"), token)?;
            self.add_host(Role::Agent, "agent").await?;
        }
        Ok(())
    }

    async fn add_host(&mut self, role: Role, name: &str) -> Result<()> {
        let machine = Machine::create(self.directory.join(name)).await?;
        self.hosts.push(Host { machine, daemon: None });
        self.power_on(role).await
    }

    pub async fn stop(&mut self) -> Result<()> {
        for host in self.hosts.iter_mut().rev() {
            host.machine.power_off().await?;
        }
        Ok(())
    }

    pub fn machine(&self, role: Role) -> &Machine {
        &self.hosts[self.locate(role)].machine
    }

    fn host(&mut self, role: Role) -> &mut Host {
        let position = self.locate(role);
        &mut self.hosts[position]
    }

    fn locate(&self, role: Role) -> usize {
        usize::from(role == Role::Agent && self.plan.agent == AgentMode::Separate)
    }

    pub async fn power_on(&mut self, role: Role) -> Result<()> {
        self.host(role).machine.power_on().await?;
        if self.plan.entry != Entry::Run {
            self.start_daemon(role).await?;
        }
        Ok(())
    }

    pub async fn power_off(&mut self, role: Role) -> Result<()> {
        let host = self.host(role);
        host.machine.power_off().await?;
        if let Some(mut daemon) = host.daemon.take() {
            daemon.wait_killed().await?;
        }
        Ok(())
    }

    pub async fn start_daemon(&mut self, role: Role) -> Result<()> {
        let name = if role == Role::Server { "server" } else { "agent" };
        let mut command = self.build(Some(role), &[name, &self.machine(role).data_flag()])?;
        if role == Role::Server {
            command.arg(format!("--listen={LISTEN_ADDRESS}:{SERVER_PORT}"));
            command.arg("--job-backoff-cap=2s");
            command.args(["--tls-san", AGENT_ADDRESS, "--tls-san", CLIENT_ADDRESS]);
            command.args(self.plan.history_flag());
        } else {
            command.arg(format!("--server=https://{AGENT_ADDRESS}:{SERVER_PORT}"));
            command.args(["--node-ip", NODE_ADDRESS]);
            command.args(["--token-file=../token", "--node-lease-duration=8s"]);
        }
        if self.locate(role) == self.locate(Role::Agent) {
            command.args(["--node-name", NODE, "--allow-host-processes"]);
            command.arg("--eviction-pressure-transition-period=1s");
        } else {
            command.arg("--no-agent");
        }
        let daemon = Process::spawn(name, command, self.directory)?;
        self.host(role).daemon.insert(daemon).wait_ready().await
    }

    pub async fn kill_daemon(&mut self, role: Role) -> Result<()> {
        let mut daemon = self.host(role).daemon.take().context("no process to kill")?;
        kill_child(daemon.pid()?)?;
        daemon.wait_killed().await
    }

    pub async fn disconnect(&self, peer: Peer, cut: Cut) -> Result<()> {
        let addresses: &[&str] = match peer {
            Peer::Agent => &[AGENT_ADDRESS, NODE_ADDRESS],
            Peer::Client => &[CLIENT_ADDRESS],
        };
        let verdict = if cut == Cut::Drop { "drop" } else { "reject with tcp reset" };
        let mut rules = "type filter hook input priority 0;".to_owned();
        for field in ["saddr", "daddr"] {
            rules += &format!(
                "ip {field} {{ {} }} tcp flags & rst == 0 {verdict};",
                addresses.join(",")
            );
        }
        let table = format!("table ip partition {{ chain input {{ {rules} }}; }}");
        execute(Command::new("nft").arg(table)).await?;
        if cut == Cut::Reset {
            for address in addresses {
                // Without CONFIG_INET_DIAG_DESTROY, the connections stay half open.
                execute(Command::new("ss").args(["--kill", "--tcp", "dst", address])).await?;
            }
        }
        Ok(())
    }

    pub async fn reconnect(&self) -> Result<()> {
        execute(Command::new("nft").arg("delete table ip partition")).await.map(drop)
    }

    pub fn silence_proxy(&self) -> Result<()> {
        self.proxy.as_ref().context("the round has no proxy")?.silence_connections();
        Ok(())
    }

    pub async fn connect_to_jobs(&self) -> Result<Api<Job>> {
        Ok(Api::default_namespaced(connect(&self.machine(Role::Server).kubeconfig()?).await?))
    }

    /// Deletes the Node, and returns when its Pods have failed. With `force`, this makes the
    /// requests of the Pod garbage collector instead of waiting for them.
    pub async fn delete_node(&self, force: bool) -> Result<()> {
        let client = connect(&self.machine(Role::Server).kubeconfig()?).await?;
        ignore_not_found(
            Api::<Node>::all(client.clone()).delete(NODE, &DeleteParams::default()).await,
        )?;
        let pods = Api::<Pod>::default_namespaced(client);
        let unfinished = ListParams::default()
            .fields(&format!("spec.nodeName={NODE},status.phase!=Succeeded,status.phase!=Failed"));
        loop {
            let list = pods.list(&unfinished).await?;
            let Some(pod) = list.items.first() else { return Ok(()) };
            if force {
                remove_lost_pod(&pods, &pod.name_any()).await?;
            } else {
                let revision = list.metadata.resource_version.unwrap_or_default();
                wait_for_event(&pods, &unfinished, &revision).await?;
            }
        }
    }

    /// Builds a command on the server's machine, which no partition affects.
    pub fn build_local(&self, arguments: &[&str]) -> Result<Command> {
        let mut command = self.build(Some(Role::Server), arguments)?;
        command.arg(self.machine(Role::Server).data_flag());
        Ok(command)
    }

    /// Builds a command that uses the client's address. Without a role it survives power losses.
    pub fn build_remote(&self, role: Option<Role>, arguments: &[&str]) -> Result<Command> {
        let mut command = self.build(role, arguments)?;
        command.arg("--kubeconfig").arg(self.directory.join("kubeconfig"));
        Ok(command)
    }

    fn build(&self, role: Option<Role>, arguments: &[&str]) -> Result<Command> {
        let work = self.directory.join("work");
        let mut command = match role {
            Some(role) => self.machine(role).enter(self.program, &work)?,
            None => Command::new(self.program),
        };
        command.args(arguments).current_dir(work).kill_on_drop(role.is_none()).env_clear();
        command.envs(std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "RUST_LOG"));
        command.env("HOME", self.directory).env("PIECEWORK_CONFIG", "/dev/null");
        Ok(command)
    }
}

async fn remove_lost_pod(pods: &Api<Pod>, name: &str) -> Result<()> {
    let condition =
        json!({"type": "DisruptionTarget", "status": "True", "reason": "DeletionByPodGC"});
    let patch = Patch::Strategic(json!({"status": {"phase": "Failed", "conditions": [condition]}}));
    ignore_not_found(pods.patch_status(name, &PatchParams::default(), &patch).await)?;
    ignore_not_found(pods.delete(name, &DeleteParams::default().grace_period(0)).await)
}

fn ignore_not_found<T>(result: kube::Result<T>) -> Result<()> {
    match result {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        result => Ok(result.map(drop)?),
    }
}
