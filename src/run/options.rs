//! The options of `run`, `submit` and `rerun`.
// Doc comments here are `--help` text, which is not Markdown.
#![allow(rustdoc::bare_urls, rustdoc::broken_intra_doc_links, rustdoc::invalid_html_tags)]

use std::{ffi::OsString, path::PathBuf};

use clap::{Arg, ArgGroup, Args, builder::Resettable};
use piecework_cli::{
    JobQuery, ServerFlags,
    job_options::{CommandOptions, PolicyOptions},
    options::Scope,
    submission::{
        AdaptOptions, FieldOptions, ManifestFormat, ManifestSources, OutputOptions, RerunSelection,
    },
};
use piecework_jobs::names::{Access, JobName};
use piecework_manifests::error::RunError;

use crate::cli::{
    JobOptions, devices::DeviceOptions, engine::EngineOptions, history::HistoryFlags,
    list_given_flags, registry::RegistryOptions, ui::DashboardOptions,
};

const PLACEHOLDERS: &str = "\
Placeholders in COMMAND, for the value data/a.csv:
  {}   data/a.csv    {/}   a.csv    {//}  data
  {.}  data/a        {/.}  a        {#}   the index, from 0 or from --array

{NAME} or {1} is one of several values, also as {NAME.} or {1/}. {{}} is a literal {}.
Without a placeholder, values are appended, except for --array alone. Try --dry-run -o commands.";

const SETTINGS: &str = "\
The flags of `piecework server` for registries, devices and the history, such as --no-history, also
work here. Their variables and server.toml do not, except for --images-from. The guide's page
\"Configuration\" lists them.";

const RUN_EXAMPLES: &str = "\
Examples:
  piecework run --image busybox -- echo hello
  piecework run --attach --host --gpus 1 -it -- bash
  ls *.csv | piecework run --host --each-line - -j 8 -- gzip -k {}
  piecework run --image sim:1 --array 0-999 --retries 2 -- sim --seed {}
  piecework run --name sums --resume --host --each-line files -- sha256sum {}
  piecework run job.yaml secrets.yaml
  piecework run --images-from podman k8s/
  piecework run --check k8s/
  piecework run --adapt --volume data=./data train.yaml

Exit codes: 0 complete, 1 failed, 2 rejected or cannot run here, 3 detached from a Job that
continues, 130 interrupted, 141 closed pipe.";

const SUBMIT_EXAMPLES: &str = "\
Examples:
  piecework submit --name sweep --image sim:1 --array 0-999 -- sim --seed {}
  piecework submit --name report --after sweep --image sim:1 -- summarize
  piecework submit --name backup --schedule '0 3 * * *' --host -- ./backup
  piecework submit --dry-run -o yaml --image busybox -- echo hello > job.yaml
  piecework wait job/$(piecework submit job.yaml)";

const RERUN_EXAMPLES: &str = "\
Items run as the Job JOB-rerun-N, and their outcomes replace the earlier ones of JOB. Options that
are not given stay as they were in its last run. Like `run`, this follows the Job wherever it
runs, and exits with its result.

Examples:
  piecework rerun sweep --failed
  piecework rerun sweep --failed --memory 8Gi --timeout 2h
  piecework rerun sweep --index 3,7-9
  piecework rerun flac --failed -- flac --force {}
  piecework rerun train -f secrets.yaml";

#[derive(Debug, Clone, Args)]
#[command(after_help = format!("{PLACEHOLDERS}\n\n{RUN_EXAMPLES}\n\n{SETTINGS}"))]
#[command(mut_args(TemporaryServerOptions::hide_from_help()))]
#[command(mut_group("DashboardOptions", |group| group.requires("ui")))]
#[command(group(
    ArgGroup::new("running_server")
        .args(["attach", "kubeconfig", "context"])
        .multiple(true)
        .conflicts_with_all(["adapt", "volumes", "secrets", "config_maps", "strict", "report"])
))]
#[command(mut_arg("output", |output| {
    let help = "Format of --dry-run, or json for the result of --check [default: yaml]";
    output.requires(Resettable::<clap::Id>::Reset).help(help)
}))]
pub struct RunOptions {
    #[command(flatten)]
    pub files: ManifestSources,
    /// Run the Job where `submit` would, instead of on a temporary server. --kubeconfig and
    /// --context imply this.
    #[arg(long)]
    pub attach: bool,
    /// List what would keep the Job from running, and start nothing. Needs no privileges.
    #[arg(long, conflicts_with = "dry_run")]
    pub check: bool,
    /// Also fail if a Secret holds a placeholder, or a Pod would wait for another to create what is
    /// missing.
    #[arg(long, conflicts_with = "dry_run")]
    pub strict: bool,
    /// Save junit.xml, summary.json, all logs, the Events and the objects in this directory,
    /// however the run ends. Replaces an earlier report there.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["check", "dry_run"])]
    pub report: Option<PathBuf>,
    #[command(flatten)]
    pub changes: AdaptOptions,
    #[command(flatten)]
    pub printing: OutputOptions,
    /// Show the run in the dashboard. On a terminal, it stays open afterwards until Ctrl-C.
    #[arg(long, conflicts_with_all = ["check", "dry_run"])]
    pub ui: bool,
    #[command(flatten)]
    pub dashboard: DashboardOptions,
    #[command(flatten)]
    pub target: TargetOptions,
    #[command(flatten)]
    pub job: CommandOptions,
    #[command(flatten)]
    pub server: ServerFlags,
    #[command(flatten)]
    pub temporary: TemporaryServerOptions,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = format!("{PLACEHOLDERS}\n\n{SUBMIT_EXAMPLES}"))]
#[command(mut_arg("output", |output| {
    let help = "Format of --dry-run, or json for the new Job or the result of --check [default: yaml]";
    output.requires(Resettable::<clap::Id>::Reset).help(help)
}))]
pub struct SubmitOptions {
    #[command(flatten)]
    pub files: ManifestSources,
    /// Run the command at these times, written as in a crontab, such as '0 3 * * *' or @daily.
    /// Replaces an earlier schedule of the same --name.
    #[arg(long, value_name = "TIMES", requires = "name")]
    #[arg(conflicts_with_all = ["files", "resume", "after", "after_failure", "after_any"])]
    #[arg(conflicts_with_all = ["interactive", "tty", "gang"])]
    pub schedule: Option<String>,
    /// List what would keep the Job from running on the server, and start nothing.
    #[arg(long, conflicts_with = "dry_run")]
    pub check: bool,
    #[command(flatten)]
    pub fields: FieldOptions,
    #[command(flatten)]
    pub target: TargetOptions,
    #[command(flatten)]
    pub job: CommandOptions,
    #[command(flatten)]
    pub server: ServerFlags,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = format!("{RERUN_EXAMPLES}\n\n{SETTINGS}"))]
#[command(mut_args(TemporaryServerOptions::hide_from_help()))]
pub struct RerunOptions {
    /// Submit the Job, print its name and return, instead of following it.
    #[arg(long, conflicts_with_all = ["keep_order", "line_buffer", "prefix", "quiet"])]
    pub detach: bool,
    /// The data directory whose server has the Job, if it was found through one.
    #[arg(skip)]
    pub server_directory: Option<PathBuf>,
    #[command(flatten)]
    pub printing: OutputOptions,
    #[command(flatten)]
    pub target: TargetOptions,
    #[command(flatten)]
    pub selection: RerunSelection,
    #[command(flatten)]
    pub server: ServerFlags,
    #[command(flatten)]
    pub temporary: TemporaryServerOptions,
}

#[derive(Debug, Clone, Args)]
pub struct TargetOptions {
    /// Namespace for objects that do not specify one [default: the kubeconfig's, else `default`].
    #[arg(short, long)]
    pub namespace: Option<String>,
    /// Print the manifest instead of creating anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Format of --dry-run [default: yaml].
    #[arg(short, long, value_name = "FORMAT", requires = "dry_run")]
    pub output: Option<ManifestFormat>,
}

impl TargetOptions {
    /// Catches the `-n 2` of xargs. `words` are the user's arguments.
    ///
    /// # Errors
    ///
    /// Fails if the namespace is a number, unless the option is spelled out.
    pub fn reject_argument_count(&self, words: &[String]) -> Result<(), RunError> {
        let mut options = words.iter().take_while(|word| *word != "--");
        let is_spelled_out = options.any(|word| word.starts_with("--namespace"));
        match &self.namespace {
            Some(count) if count.parse::<u32>().is_ok() && !is_spelled_out => {
                Err(RunError::rejected(format!(
                    "-n is a namespace here, not a number of arguments as in xargs; remove it to \
                     pass one item to each command, or write --namespace {count}"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the query for the Jobs that `--after` and its variants name.
    pub fn build_dependency_query(&self, policies: &PolicyOptions) -> JobQuery {
        let PolicyOptions { after, after_failure, after_any, .. } = policies;
        let names =
            after.iter().chain(after_failure).chain(after_any).map(|name| JobName::of_job(name));
        let query =
            JobQuery::new(Access::Watch, &Scope { namespace: self.namespace.clone() }, names);
        JobQuery { is_exact: true, ..query }
    }
}

// The settings that `run` shares with `server`. docs/reference/configuration.md lists them.
#[derive(Debug, Clone, Args)]
pub struct TemporaryServerOptions {
    /// Allow a manifest to use the image piecework.dev/host, a copy-on-write view of the host's
    /// root filesystem.
    #[arg(long)]
    pub allow_host_image: bool,
    /// Allow a manifest to run programs directly on the host, as --host does.
    #[arg(long)]
    pub allow_host_processes: bool,
    /// Resource limit for every container, such as nofile=200000 or memlock=unlimited; may be
    /// repeated [default: nofile=65536:1048576, or as much as the host allows].
    #[arg(long, value_name = "NAME=SOFT[:HARD]")]
    pub default_ulimit: Vec<piecework_runtime::Rlimit>,
    #[command(flatten)]
    pub devices: DeviceOptions,
    #[command(flatten)]
    pub engine: EngineOptions,
    #[command(flatten)]
    pub registries: RegistryOptions,
    #[command(flatten)]
    pub jobs: JobOptions,
    #[command(flatten)]
    pub history: HistoryFlags,
    /// The data directory, which is resolved before the process enters a user namespace.
    #[arg(skip)]
    pub directory: Option<PathBuf>,
}

impl TemporaryServerOptions {
    /// Returns a command that has only these flags.
    pub fn build_command() -> clap::Command {
        Self::augment_args(clap::Command::new("temporary"))
    }

    fn hide_from_help() -> impl Fn(Arg) -> Arg {
        let settings = Self::build_command();
        move |flag| match settings.get_arguments().any(|each| each.get_id() == flag.get_id()) {
            // Unlike the others, `--images-from` is for everyday work.
            true if flag.get_id() != "images_from" => flag.hide(true),
            _ => flag,
        }
    }

    /// Returns one of these flags if `args` contains any.
    pub fn find_explicit_flag(args: impl IntoIterator<Item = OsString>) -> Option<String> {
        list_given_flags(&Self::build_command(), args).first().map(|name| format!("--{name}"))
    }
}
