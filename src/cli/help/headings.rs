//! Headings for long option lists.
//!
//! These topics cut across the structs that define the flags, which several commands share.

use clap::Command;

/// A heading and the long names of its flags.
type Heading = (&'static str, &'static [&'static str]);

const SERVER_AND_AGENT: &[Heading] = &[
    (
        "Storage",
        &[
            "store",
            "store-limit",
            "memory-limit",
            "content-store",
            "content-quota",
            "etcd-ca",
            "etcd-cert",
            "etcd-key",
            "etcd-prefix",
        ],
    ),
    (
        "Jobs",
        &[
            "job-backoff-cap",
            "webhook-allow",
            "webhook-secret-file",
            "storage-class-alias",
            "scheduling-order",
            "share-half-life",
            "max-backfill-delay",
        ],
    ),
    ("Security", &["team", "tls-san", "audit-log", "token-auth-file"]),
    ("Joining", &["server", "token-file", "ca-file", "ca-cert-hash", "temporary", "idle-timeout"]),
    ("Node options", &["node-name", "node-labels", "register-with-taints"]),
    (
        "Node health",
        &[
            "node-monitor-grace-period",
            "node-monitor-period",
            "node-lease-duration",
            "default-not-ready-toleration-seconds",
            "default-unreachable-toleration-seconds",
            "eviction-hard",
            "eviction-pressure-transition-period",
        ],
    ),
    (
        "Node network",
        &[
            "node-ip",
            "agent-port",
            "port",
            "service-cidr",
            "wait-for-pod-cidr",
            "cni-conf-dir",
            "cni-bin-dir",
        ],
    ),
    (
        "Images",
        &[
            "hosts-dir",
            "insecure-registry",
            "registry-mirror",
            "image-gc-high-threshold",
            "image-gc-low-threshold",
            "allow-host-image",
            "allow-host-processes",
        ],
    ),
];

const RUN: &[Heading] = &[
    (
        "Manifests",
        &[
            "recursive",
            "var",
            "only",
            "skip",
            "no-devices",
            "check",
            "strict",
            "adapt",
            "volume",
            "secret",
            "configmap",
            "set",
        ],
    ),
    ("Dashboard", &["ui", "print-url", "port"]),
];

const LOGS: &[Heading] = &[
    ("Pods and containers", &["container", "previous", "selector", "all-containers", "all-pods"]),
    ("Lines", &["tail", "since", "since-time", "limit-bytes", "timestamps", "prefix"]),
    ("Attempts of a Job", &["all", "index", "failed", "output"]),
];

const DELETE: &[Heading] =
    &[("Termination", &["cascade", "wait", "grace-period", "force", "now", "timeout"])];

const REGISTRIES: &[Heading] =
    &[("Registries", &["hosts-dir", "insecure-registry", "registry-mirror"])];

/// Moves the flags of a top-level subcommand under their headings.
pub fn assign_headings(subcommand: Command) -> Command {
    let headings = match subcommand.get_name() {
        "server" | "agent" => SERVER_AND_AGENT,
        "run" | "submit" => RUN,
        "logs" => LOGS,
        "delete" => DELETE,
        "image" | "with" => REGISTRIES,
        _ => return subcommand,
    };
    subcommand.mut_args(|flag| {
        let name = flag.get_long().unwrap_or_default();
        match headings.iter().find(|(_, names)| names.contains(&name)) {
            Some((title, _)) => flag.help_heading(*title),
            None => flag,
        }
    })
}
