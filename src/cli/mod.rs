//! The command line. Its names are promises (docs/compat.md): scripts type them.
//!
//! In: what was typed. Out: options, checked as far as their text alone allows. Never: a file read, or a name changed without the old one
//! still working.
// Doc comments here are `--help` text, which is not Markdown.
#![allow(rustdoc::bare_urls, rustdoc::broken_intra_doc_links, rustdoc::invalid_html_tags)]

pub mod node;
pub mod registry;
pub mod store;

use std::{
    ffi::OsString,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use clap::{Args, CommandFactory, Parser, Subcommand, parser::ValueSource};
use k8s_openapi::api::core::v1::Taint;
use piecework_api::names;
use piecework_cli::options::duration;

use self::{
    node::NodeOptions,
    registry::RegistryOptions,
    store::{StoreOptions, StoreToolOptions},
};

/// Value of a Job's `spec.managedBy` that `piecework controllers` goes by when nothing is said.
pub const EXTERNAL_MANAGER: &str = "piecework.dev/job-controller";

/// Kubernetes Jobs without the cluster.
#[derive(Debug, Parser)]
#[command(name = "piecework", version, propagate_version = true)]
pub struct Arguments {
    /// More log lines on stderr (repeat for more).
    #[arg(short, long, action = clap::ArgAction::Count, global = true)]
    pub verbose: u8,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// API server, store, controllers, scheduler and a node agent in this process.
    Server(ServerOptions),
    /// One more node: runs Pods on this machine for a server elsewhere.
    Agent(AgentOptions),
    /// Tokens with which other machines join.
    Token(TokenOptions),
    /// Only the controllers, against any Kubernetes API server.
    Controllers(ControllersOptions),
    /// Run a manifest's Job to its end without a server: logs on stdout, the Job's outcome as exit code.
    Run(RunOptions),
    /// The local image store.
    Image(ImageOptions),
    /// Copy, back up and restore the state of a server.
    Store(StoreToolOptions),
    /// Print a kubeconfig with a new client certificate of a server's data directory.
    Kubeconfig(KubeconfigOptions),
    #[command(flatten)]
    Verb(piecework_cli::Verb),
}

#[derive(Debug, Clone, Args)]
pub struct ServerOptions {
    /// Where state lives [default: /var/lib/piecework as root, else $XDG_DATA_HOME/piecework].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address to serve on; port 0 picks a free one.
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:6443")]
    pub listen: SocketAddr,
    #[command(flatten)]
    pub store: StoreOptions,
    /// Run no containers on this machine.
    #[arg(long)]
    pub no_agent: bool,
    /// Run no controllers and no scheduler.
    #[arg(long)]
    pub no_controllers: bool,
    #[command(flatten)]
    pub jobs: JobOptions,
    /// Name of this machine's Node [default: the host name].
    #[arg(long, value_name = "NAME", value_parser = parse_node_name)]
    pub node_name: Option<String>,
    /// How long a node may be silent before it counts as lost; its Pods leave when their tolerations end.
    #[arg(long, value_name = "DURATION", default_value = "50s", value_parser = duration)]
    pub node_monitor_grace_period: Duration,
    /// How often nodes are looked at although nothing happens.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration)]
    pub node_monitor_period: Duration,
    /// Seconds that a Pod stays on a node that is not ready, unless the Pod sets its own toleration.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub default_not_ready_toleration_seconds: u32,
    /// Seconds that a Pod stays on a node that is lost, unless the Pod sets its own toleration.
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    pub default_unreachable_toleration_seconds: u32,
    /// Address of this machine's Node, by which other nodes reach its Pods [default: that of --listen].
    #[arg(long, value_name = "ADDR")]
    pub node_ip: Option<IpAddr>,
    /// Port on which other servers reach this machine's node for logs and exec; 0 picks a free one.
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    pub agent_port: u16,
    /// One more name or address for the server's certificate; may be given again.
    #[arg(long, value_name = "NAME", value_parser = parse_certificate_name)]
    pub tls_san: Vec<String>,
    #[command(flatten)]
    pub node: NodeOptions,
    /// Append a line of JSON per request (audit.k8s.io/v1, without bodies) to this file.
    #[arg(long, value_name = "FILE")]
    pub audit_log: Option<PathBuf>,
    /// Bearer tokens of people and programs: a line TOKEN,USER,UID or TOKEN,USER,UID,"GROUP,GROUP" for each.
    #[arg(long, value_name = "FILE")]
    pub token_auth_file: Option<PathBuf>,
}

/// A warning for each flag of a part that the server is told not to run. No error: servers that differ in no more than that often share
/// their flags. The line is read again, as options do not say what was typed. `--node-name` and `--node-ip` are also in the certificate.
pub fn idle_flags(line: impl IntoIterator<Item = OsString>) -> Vec<String> {
    let matches = Arguments::command().try_get_matches_from(line).unwrap_or_default();
    let Some(("server", server)) = matches.subcommand() else { return Vec::new() };
    let is_typed = |id: &str| server.value_source(id) == Some(ValueSource::CommandLine);
    let node = NodeOptions::augment_args(clap::Command::new("node"));
    let of_agent = node.get_arguments().map(|flag| flag.get_id().as_str()).chain(["agent_port"]).map(|flag| (flag, "no_agent"));
    let of_controllers = ["job_backoff_cap", "node_monitor_grace_period", "node_monitor_period"].map(|flag| (flag, "no_controllers"));
    let idle = of_agent.chain(of_controllers).filter(|(flag, switch)| is_typed(switch) && is_typed(flag));
    idle.map(|(flag, switch)| format!("--{flag} has no effect with --{switch}").replace('_', "-")).collect()
}

#[derive(Debug, Clone, Args)]
pub struct AgentOptions {
    /// The server, such as https://10.0.0.1:6443.
    #[arg(long, value_name = "URL")]
    pub server: String,
    /// File with a bootstrap token (`piecework token create`); needed until this machine has a certificate.
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Where certificates, images and Pods live [default: /var/lib/piecework].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Certificate (PEM) of the server's authority. Without it, the token's signature under the server's description counts.
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Trust only the CA with this public key hash (`piecework token create` prints it). Repeat
    /// the flag to pin several CAs.
    #[arg(long, value_name = "sha256:HEX", value_delimiter = ',', value_parser = parse_hash)]
    pub ca_cert_hash: Vec<String>,
    /// Name of this machine's Node [default: the host name].
    #[arg(long, value_name = "NAME", value_parser = parse_node_name)]
    pub node_name: Option<String>,
    /// Address by which the server and other nodes reach this machine [default: the one it has on the way to the server].
    #[arg(long, value_name = "ADDR")]
    pub node_ip: Option<IpAddr>,
    /// Port on which the server reaches this agent; 0 picks a free one.
    #[arg(long, value_name = "PORT", default_value_t = 10250)]
    pub port: u16,
    /// The cluster's Service IP range: kube-apiserver's --service-cluster-ip-range
    /// [default: 10.96.0.0/16, the range of `piecework server`].
    #[arg(long, value_name = "CIDR")]
    pub service_cidr: Option<piecework_runtime::forwarding::AddressRange>,
    /// Wait for the cluster to assign the Node's spec.podCIDR instead of choosing one. Use this
    /// when kube-controller-manager runs with --allocate-node-cidrs.
    #[arg(long)]
    pub wait_for_pod_cidr: bool,
    /// Labels of the Node, set whenever the agent starts.
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = parse_label)]
    pub node_labels: Vec<(String, String)>,
    /// Taints of a new Node.
    #[arg(long, value_name = "KEY=VALUE:EFFECT", value_delimiter = ',', value_parser = parse_taint)]
    pub register_with_taints: Vec<Taint>,
    /// How long the Node's Lease is good; it is renewed four times as often.
    #[arg(long, value_name = "DURATION", default_value = "40s", value_parser = duration)]
    pub node_lease_duration: Duration,
    #[command(flatten)]
    pub node: NodeOptions,
}

/// `key=value:Effect` or `key:Effect`, as `kubectl taint` writes it.
fn parse_taint(text: &str) -> Result<Taint, String> {
    let wrong = || format!("{text:?} is no taint like key=value:NoSchedule");
    let (what, effect) = text.rsplit_once(':').ok_or_else(wrong)?;
    let (key, value) = what.split_once('=').map_or((what, None), |(key, value)| (key, Some(value.to_owned())));
    let is_valid = names::qualified_name(key).is_empty() && names::label_value(value.as_deref().unwrap_or_default()).is_empty();
    if !is_valid || !["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect) {
        return Err(wrong());
    }
    Ok(Taint { key: key.into(), value, effect: effect.into(), time_added: None })
}

fn parse_hash(text: &str) -> Result<String, String> {
    const DIGITS: usize = 64;
    match text.strip_prefix("sha256:") {
        Some(hex) if hex.len() == DIGITS && hex.bytes().all(|byte| byte.is_ascii_hexdigit()) => Ok(text.to_ascii_lowercase()),
        _ => Err("expected sha256: and 64 hexadecimal digits".into()),
    }
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    if !piecework_api::node_labels::may_set(key) {
        return Err("a node may not give itself this label: set it with `kubectl label node`".into());
    }
    // Said here: an agent whose Node is refused tries again for ever, and its Pods are taken for lost meanwhile.
    match names::qualified_name(key).into_iter().chain(names::label_value(value)).next() {
        Some(wrong) => Err(wrong),
        None => Ok((key.into(), value.into())),
    }
}

#[derive(Debug, Clone, Args)]
pub struct TokenOptions {
    #[command(subcommand)]
    pub command: TokenCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub enum TokenCommand {
    /// Make a bootstrap token and print it.
    Create(TokenCreateOptions),
}

#[derive(Debug, Clone, Args)]
pub struct TokenCreateOptions {
    /// Data directory of the server [default: as for `server`].
    #[arg(long, value_name = "DIR", conflicts_with = "kubeconfig")]
    pub data_dir: Option<PathBuf>,
    /// Kubeconfig of the server [default: $KUBECONFIG unless --data-dir is set, then DIR/kubeconfig].
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// How long the token is good; 0s: until it is deleted.
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration)]
    pub ttl: Duration,
    /// A group of who shows the token, beside system:bootstrappers; begins with system:bootstrappers: and may be repeated.
    #[arg(long = "group", value_name = "GROUP")]
    pub groups: Vec<String>,
    /// For people who look at the Secret.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub description: String,
}

#[derive(Debug, Clone, Args)]
pub struct KubeconfigOptions {
    /// Name of the user. Without it, the administrator; with it, a user without rights until some are bound to the name or the groups.
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// A group of the user; may be repeated.
    #[arg(long = "group", value_name = "GROUP", requires = "user")]
    pub groups: Vec<String>,
    /// Data directory of the server [default: as for `server`].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The server's address [default: that of DIR/kubeconfig].
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
}

#[derive(Debug, Clone, Args)]
pub struct JobOptions {
    /// Longest delay between retries of a Job's failed Pods (the Jobs page says six minutes; current upstream uses 10m).
    #[arg(long, value_name = "DURATION", default_value = "6m", value_parser = duration)]
    pub job_backoff_cap: Duration,
}

#[derive(Debug, Clone, Args)]
pub struct ControllersOptions {
    /// Take the Jobs whose spec.managedBy has this value, and nothing else; the cluster's own controllers see to CronJobs and finished
    /// Jobs' time to live.
    #[arg(long, value_name = "NAME", default_value = EXTERNAL_MANAGER, conflicts_with = "all_jobs")]
    pub managed_by: String,
    /// Be the cluster's controllers for Jobs, CronJobs and the time to live of finished Jobs: it must have none of its own.
    #[arg(long)]
    pub all_jobs: bool,
    /// How to reach the API server.
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: PathBuf,
    /// Contend for a Lease in kube-system, so that of several processes one works.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    pub leader_elect: bool,
    #[command(flatten)]
    pub jobs: JobOptions,
}

#[derive(Debug, Clone, Args)]
pub struct RunOptions {
    /// Manifest file, or - for standard input.
    #[arg(value_name = "FILE")]
    pub file: String,
    /// Use the server of $KUBECONFIG instead of an ephemeral one.
    #[arg(long, conflicts_with_all = ["hosts_dir", "insecure_registry", "registry_mirror"])]
    pub attach: bool,
    /// Namespace for objects that name none [default: default; with --attach that of the kubeconfig's context].
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// Let Pods have the image piecework.dev/host: this machine's root filesystem, copy-on-write.
    #[arg(long, conflicts_with = "attach")]
    pub allow_host_image: bool,
    /// Resource limit for every container, such as nofile=200000 or memlock=unlimited; may be
    /// repeated [default: nofile=65536:1048576, or as much as the host allows].
    #[arg(long, value_name = "NAME=SOFT[:HARD]", conflicts_with = "attach")]
    pub default_ulimit: Vec<piecework_runtime::Rlimit>,
    /// Where images are kept and the ephemeral server works [default: as for `server`].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub registries: RegistryOptions,
    #[command(flatten)]
    pub jobs: JobOptions,
}

#[derive(Debug, Clone, Args)]
pub struct ImageOptions {
    /// Data directory whose image store is meant [default: as for `server`].
    #[arg(long, value_name = "DIR", global = true)]
    pub data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub registries: RegistryOptions,
    #[command(subcommand)]
    pub command: piecework_cli::image::ImageCommand,
}

/// An address, or a name that may begin with `*.`.
fn parse_certificate_name(text: &str) -> Result<String, String> {
    if text.parse::<IpAddr>().is_ok() {
        return Ok(text.to_owned());
    }
    names::dns_subdomain(text.strip_prefix("*.").unwrap_or(text)).into_iter().next().map_or_else(|| Ok(text.to_owned()), Err)
}

/// It is also the value of the label `kubernetes.io/hostname`.
fn parse_node_name(text: &str) -> Result<String, String> {
    match names::dns_subdomain(text).into_iter().chain(names::label_value(text)).next() {
        Some(wrong) => Err(wrong),
        None => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn defaults_are_those_of_the_crates() {
        let Command::Server(server) = Arguments::parse_from(["piecework", "server"]).command else { unreachable!() };
        let controllers = piecework_controllers::Options::default();
        assert_eq!(server.jobs.job_backoff_cap, controllers.job_backoff_cap);
        assert_eq!(server.node_monitor_grace_period, controllers.node_monitor_grace_period);
        assert_eq!(server.node_monitor_period, controllers.node_monitor_period);
        let keeping = piecework_node::Housekeeping::default();
        assert_eq!(server.node.housekeeping().unwrap(), keeping);
        let agent = Arguments::parse_from(["piecework", "agent", "--server", "https://a"]).command;
        let Command::Agent(agent) = agent else { unreachable!() };
        assert_eq!(agent.node_lease_duration.as_secs(), piecework_node::limits::LEASE_SECONDS as u64);
    }

    #[test]
    fn flags_of_what_is_switched_off_are_named() {
        let warnings = |flags: &str| idle_flags(["piecework", "server"].into_iter().chain(flags.split(' ')).map(OsString::from));
        for (switch, flag, value) in [
            ("--no-agent", "--allow-host-image", ""),
            ("--no-agent", "--runtime", "=embedded"),
            ("--no-agent", "--agent-port", "=1"),
            ("--no-controllers", "--job-backoff-cap", "=1s"),
            ("--no-controllers", "--node-monitor-period", "=1s"),
        ] {
            assert_eq!(warnings(&format!("{switch} {flag}{value}")), [format!("{flag} has no effect with {switch}")]);
        }
        for flags in ["--no-agent --no-controllers --node-name=a", "--no-agent --job-backoff-cap=1s", "--no-controllers --agent-port=1"] {
            assert!(warnings(flags).is_empty(), "{flags}");
        }
    }

    #[test]
    fn taints() {
        let taint = parse_taint("gpu=true:NoSchedule").unwrap();
        assert_eq!((taint.key.as_str(), taint.value.as_deref(), taint.effect.as_str()), ("gpu", Some("true"), "NoSchedule"));
        assert_eq!(parse_taint("gpu:NoExecute").unwrap().value, None);
        for text in ["", "gpu", "gpu=true", ":NoSchedule", "gpu:Never", "a b:NoSchedule", "gpu=a b:NoSchedule"] {
            assert!(parse_taint(text).is_err(), "{text}");
        }
    }

    #[test]
    fn labels_of_a_node() {
        for (text, good) in
            [("disk=ssd", true), ("a.example/b=", true), ("disk", false), ("=ssd", false), ("a b=c", false), ("a=b c", false)]
        {
            assert_eq!(parse_label(text).is_ok(), good, "{text:?}");
        }
        assert!(parse_label("node-role.kubernetes.io/control-plane=").is_err());
    }

    #[test]
    fn names_of_a_certificate() {
        for (text, good) in
            [("10.0.0.1", true), ("::1", true), ("a.example", true), ("*.example", true), ("a b", false), ("", false), ("*", false)]
        {
            assert_eq!(parse_certificate_name(text).is_ok(), good, "{text:?}");
        }
    }
}
