//! Command-line options of the client commands. Names and defaults match kubectl.

use std::time::Duration;

use clap::Args;
use piecework_api::InvalidValue;
use piecework_batch_api::items::ItemIndexes;
use piecework_jobs::command::duration::parse_duration;

/// The namespace option shared by all subcommands.
#[derive(Debug, Clone, Default, Args)]
pub struct Scope {
    /// The namespace to use. Defaults to the namespace of the kubeconfig context.
    #[arg(short, long)]
    pub namespace: Option<String>,
}

/// Options for `get`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  piecework get jobs
  piecework get pods -l job-name=sweep --watch
  piecework get job/sweep -o 'jsonpath={.status.succeeded}'")]
pub struct GetOptions {
    /// The objects to show, as `TYPE[,TYPE] [NAME...]`, `TYPE/NAME...` or the name of a Job.
    #[arg(required = true, value_name = "TYPE[/NAME]")]
    pub targets: Vec<String>,
    #[command(flatten)]
    pub scope: Scope,
    /// List objects in all namespaces.
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// The output format: `json`, `yaml`, `name`, `wide` or `jsonpath=TEMPLATE`.
    #[arg(short, long, value_name = "FORMAT")]
    pub output: Option<String>,
    /// Filter by label, such as `job-name=pi`.
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Filter by field, such as `status.phase=Running`.
    #[arg(long, value_name = "FIELDS")]
    pub field_selector: Option<String>,
    /// Watch for changes after listing.
    #[arg(short, long)]
    pub watch: bool,
    /// Omit the header row.
    #[arg(long)]
    pub no_headers: bool,
    /// Add a column with each object's labels.
    #[arg(long)]
    pub show_labels: bool,
    /// Exit successfully if an object does not exist.
    #[arg(long)]
    pub ignore_not_found: bool,
}

/// Options for `describe`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  piecework describe sweep
  piecework describe pods -l job-name=sweep
  piecework describe nodes")]
pub struct DescribeOptions {
    /// The objects to describe, as `TYPE [NAME...]`, `TYPE/NAME...` or the name of a Job.
    #[arg(required = true, value_name = "TYPE[/NAME]")]
    pub targets: Vec<String>,
    #[command(flatten)]
    pub scope: Scope,
    /// Filter by label, such as `job-name=pi`.
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Select objects in all namespaces.
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
}

/// Options for `logs`.
#[derive(Debug, Clone, Default, Args)]
#[command(after_help = "Examples:
  piecework logs job/sweep --all --follow
  piecework logs job/sweep --index 17
  piecework logs job/sweep --failed
  piecework logs pod/web -c proxy --tail 20")]
pub struct LogsOptions {
    /// The Pod or Job to read logs from, as `NAME`, `pod/NAME` or `job/NAME`. A schedule, as `NAME`
    /// or `cronjob/NAME`, means its last run [default: your last Job].
    #[arg(value_name = "NAME | TYPE/NAME")]
    pub target: Option<String>,
    /// The container to read logs from. Equivalent to `--container`.
    #[arg(value_name = "CONTAINER")]
    pub positional_container: Option<String>,
    #[command(flatten)]
    pub scope: Scope,
    /// The container to read logs from. Defaults to the Pod's default or first container.
    #[arg(short, long)]
    pub container: Option<String>,
    /// Stream logs until the container exits, or those of all items until the Job ends.
    #[arg(short, long)]
    pub follow: bool,
    /// Show only this many trailing lines. Use -1 to show all.
    #[arg(long, value_name = "LINES", allow_hyphen_values = true)]
    pub tail: Option<i64>,
    /// Show logs from before the container's last restart.
    #[arg(short, long)]
    pub previous: bool,
    /// Prefix each line with its timestamp.
    #[arg(long)]
    pub timestamps: bool,
    /// Show only lines newer than this duration, such as `5s`, `3h` or `7d`.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    #[arg(conflicts_with = "since_time")]
    pub since: Option<Duration>,
    /// Show only lines written since this RFC 3339 timestamp.
    #[arg(long, value_name = "TIMESTAMP")]
    pub since_time: Option<String>,
    /// Stop after this many bytes. Use 0 for no limit.
    #[arg(long, value_name = "BYTES")]
    pub limit_bytes: Option<u64>,
    /// Show logs from all Pods that match this label selector.
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with = "target")]
    pub selector: Option<String>,
    /// Show logs from all containers of each Pod.
    #[arg(long)]
    pub all_containers: bool,
    /// Show logs from all Pods of the Job.
    #[arg(long)]
    pub all_pods: bool,
    /// Prefix each line with its Pod and container name.
    #[arg(long)]
    pub prefix: bool,
    #[command(flatten)]
    pub job: JobLogsOptions,
}

/// The options of `logs` that select attempts of a Job.
#[derive(Debug, Clone, Default, Args)]
#[group(multiple = true, conflicts_with_all = ["selector", "previous"])]
pub struct JobLogsOptions {
    /// Show every attempt of every container of the Job in index order, also after its deletion.
    /// With --follow, then show output as it arrives until the Job ends.
    #[arg(long)]
    pub all: bool,
    /// Like --all, for these items only, such as 3,7-9.
    #[arg(long, value_name = "INDEXES")]
    pub index: Option<ItemIndexes>,
    /// Like --all, for failed attempts only.
    #[arg(long)]
    pub failed: bool,
    /// Print the Job's attempts as JSON, each with its output in `text`.
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    #[arg(conflicts_with_all = ["follow", "prefix"])]
    pub output: Option<String>,
}

impl JobLogsOptions {
    /// Returns `true` if any of the options is given.
    pub fn is_set(&self) -> bool {
        self.all || self.index.is_some() || self.failed || self.output.is_some()
    }
}

impl LogsOptions {
    /// Returns whether no option selects containers.
    pub(crate) fn uses_default_container(&self) -> bool {
        self.named_container().is_none() && !self.all_containers
    }

    /// Returns the container given by flag or position. An empty name counts as unset.
    pub fn named_container(&self) -> Option<&String> {
        [&self.container, &self.positional_container]
            .into_iter()
            .flatten()
            .find(|name| !name.is_empty())
    }
}

/// Options for `apply`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  piecework apply -f cronjob.yaml
  piecework apply -f k8s/ --dry-run
  helm template ./chart | piecework apply -f -")]
pub struct ApplyOptions {
    /// The manifest file, directory or URL to apply, or `-` for standard input.
    #[arg(short, long = "filename", required = true, value_name = "FILE")]
    pub filenames: Vec<String>,
    /// Their objects, which [`crate::Verb::read_manifests`] sets if there are any files.
    #[arg(skip)]
    pub objects: Option<Vec<serde_json::Value>>,
    #[command(flatten)]
    pub scope: Scope,
    /// The output format: `name`, `json` or `yaml`.
    #[arg(short, long, value_name = "FORMAT")]
    pub output: Option<String>,
    /// Validate the changes on the server without saving them.
    #[arg(long, value_name = "MODE", value_parser = ["none", "server"], default_value = "none")]
    #[arg(num_args = 0..=1, default_missing_value = "server")]
    pub dry_run: String,
    /// How to handle unknown fields.
    #[arg(
        long,
        value_name = "MODE",
        value_parser = ["strict", "warn", "ignore", "true", "false"],
        num_args = 0..=1,
        default_missing_value = "strict",
        default_value = "strict",
        require_equals = true
    )]
    pub validate: String,
    /// Delete and recreate a Job whose immutable fields, such as its Pod template, changed.
    #[arg(long)]
    pub force: bool,
}

/// Options for `delete`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  piecework delete sweep
  piecework delete jobs -l team=physics
  piecework delete -f cronjob.yaml --ignore-not-found")]
pub struct DeleteOptions {
    /// The objects to delete, as `TYPE NAME...` or `TYPE/NAME...`. The bare name of a Job includes
    /// its reruns.
    #[arg(value_name = "TYPE[/NAME]", required_unless_present = "filenames")]
    pub targets: Vec<String>,
    /// Delete the objects in this manifest file, directory or URL.
    #[arg(short, long = "filename", value_name = "FILE", conflicts_with = "targets")]
    pub filenames: Vec<String>,
    /// Their objects, which [`crate::Verb::read_manifests`] sets if there are any files.
    #[arg(skip)]
    pub objects: Option<Vec<serde_json::Value>>,
    #[command(flatten)]
    pub scope: Scope,
    /// How to handle dependents, such as the Pods of a Job.
    #[arg(
        long,
        value_name = "MODE",
        value_parser = ["background", "foreground", "orphan", "true", "false"],
        num_args = 0..=1,
        default_missing_value = "background",
        default_value = "background",
        require_equals = true
    )]
    pub cascade: String,
    /// Wait until the objects are fully deleted.
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        default_missing_value = "true",
        default_value_t = true,
        require_equals = true,
        action = clap::ArgAction::Set
    )]
    pub wait: bool,
    /// Time to exit, such as 30s, or a number of seconds. A negative one uses each Pod's setting.
    #[arg(long, allow_hyphen_values = true, default_value_t = -1, value_name = "DURATION")]
    #[arg(value_parser = parse_grace_seconds)]
    pub grace_period: i64,
    /// Delete Pods immediately, without waiting for the node to confirm that they stopped.
    #[arg(long)]
    pub force: bool,
    /// Equivalent to `--grace-period=1`.
    #[arg(long, conflicts_with = "grace_period")]
    pub now: bool,
    /// Exit successfully if an object does not exist.
    #[arg(long)]
    pub ignore_not_found: bool,
    /// Filter by label, such as `job-name=pi`.
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Delete all objects of the given type.
    #[arg(long, conflicts_with = "selector")]
    pub all: bool,
    /// Select objects in all namespaces.
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// How long to wait for deletion, such as `30s`. Use 0 to wait indefinitely.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "0s")]
    pub timeout: Duration,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", value_parser = ["name"])]
    pub output: Option<String>,
}

/// Options for `wait`.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Without --for, waits until the Jobs end. Exits with 0 if all completed,
1 if any did not, and 2 if an outcome is unknown or the timeout expires.

Examples:
  piecework wait job/sweep || piecework why sweep
  piecework wait sweep report --timeout 1h -o json
  piecework wait pod/web --for condition=Ready")]
pub struct WaitOptions {
    /// The objects to wait for, as `TYPE NAME...` or `TYPE/NAME...`. Without `--for`, Job names
    /// are enough.
    #[arg(value_name = "TYPE[/NAME]", required_unless_present = "filenames")]
    pub targets: Vec<String>,
    /// Wait for the objects in this manifest file, directory or URL.
    #[arg(short, long = "filename", value_name = "FILE", conflicts_with = "targets")]
    pub filenames: Vec<String>,
    /// Their objects, which [`crate::Verb::read_manifests`] sets if there are any files.
    #[arg(skip)]
    pub objects: Option<Vec<serde_json::Value>>,
    #[command(flatten)]
    pub scope: Scope,
    /// The condition to wait for: `condition=NAME[=VALUE]`, `delete`, `create` or
    /// `jsonpath={PATH}[=VALUE]`.
    #[arg(long = "for", value_name = "CONDITION")]
    pub condition: Option<String>,
    /// Print the outcome of each Job in this format.
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"], conflicts_with = "condition")]
    pub output: Option<String>,
    /// How long to wait, such as `30s` or `5m`. Use 0 to check once, or a negative duration to wait a
    /// week. Defaults to 30s with `--for`, and otherwise to no limit.
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true)]
    pub timeout: Option<String>,
    /// Filter by label, such as `job-name=pi`.
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Wait for all objects of the given type.
    #[arg(long, conflicts_with = "selector")]
    pub all: bool,
    /// Select objects in all namespaces.
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
}

/// Also accepts kubectl's plain number.
fn parse_grace_seconds(text: &str) -> Result<i64, InvalidValue> {
    text.parse().or_else(|_| Ok(parse_duration(text)?.as_secs_f64().ceil() as i64))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use crate::Verb;

    #[derive(Debug, Parser)]
    struct Command {
        #[command(subcommand)]
        verb: Verb,
    }

    #[test]
    fn clap_definitions_are_valid() {
        Command::command().debug_assert();
    }

    #[test]
    fn accepts_kubectl_syntax() {
        for line in [
            "get jobs",
            "get pods -A",
            "get jobs,pods -o wide",
            "get job/pi -oyaml",
            "get job pi -w",
            "get pods --selector=job-name=pi --output=jsonpath={.items[*].metadata.name}",
            "get po -l a=b -n x --no-headers",
            "describe jobs/pi",
            "describe job pi",
            "logs",
            "logs pi-x",
            "logs job/pi -f --tail=5",
            "logs -f pi-x -c c --previous --timestamps",
            "logs -l job-name=pi --tail -1",
            "apply -f pi.yaml",
            "apply -f -",
            "apply -f a -f b --validate=false",
            "delete job pi",
            "delete job/pi --cascade=false",
            "delete jobs/pi --cascade",
            "delete -f pi.yaml --ignore-not-found",
            "delete pod x --grace-period=0 --force",
            "delete pod x --grace-period -1 --wait=false",
            "delete pods --all --now",
            "wait --for=condition=complete job/pi",
            "wait --for=condition=complete --timeout=300s job/pi",
            "wait --for=delete pod/x --timeout=-1s",
            "wait --for jsonpath={.status.phase}=Running pod x",
        ] {
            let arguments = std::iter::once("piecework").chain(line.split(' '));
            assert!(
                Command::try_parse_from(arguments).is_ok(),
                "{line}: {:?}",
                Command::try_parse_from(std::iter::once("piecework").chain(line.split(' ')))
            );
        }
        for line in [
            "get",
            "apply",
            "delete",
            "wait job/pi --for=delete -o json",
            "delete job pi --cascade=maybe",
            "apply -f x --dry-run=client",
        ] {
            assert!(
                Command::try_parse_from(std::iter::once("piecework").chain(line.split(' ')))
                    .is_err(),
                "{line}"
            );
        }
    }
}
