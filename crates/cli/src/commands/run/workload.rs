//! Loads the objects of a run from manifests or from a command line, before any server is needed.

use std::collections::BTreeSet;

use piecework_api::{
    extensions::OOM_MEMORY_CAP_ANNOTATION, items::RERUN_OF_ANNOTATION, kinds::explain_unsupported,
};
use piecework_explain::text::neutralize;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::{
    RunError, inputs,
    selection::{self, Selection},
    stages,
};
use crate::{
    error::Failure,
    job::{self, Caller, CommandOptions, StdinKind, host, lines, portability},
    manifest::{self, Document},
    output::{json::format_pretty, yaml},
    terminal::Terminal,
};

/// At least one Job, and the objects to create before it.
#[derive(Debug, Clone)]
pub struct Workload {
    pub(super) documents: Vec<Document>,
    /// The CronJobs that were replaced by Jobs. They are validated, but not created.
    pub(super) cron_jobs: Vec<Document>,
    /// Set if the Job was built from this process's command line.
    pub(super) is_generated: bool,
}

/// The manifests that a command line names.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct ManifestSources {
    /// Manifest files, directories, kustomize directories or URLs, or - for standard input.
    #[arg(value_name = "FILE")]
    pub files: Vec<String>,
    /// Also read the subdirectories of a directory.
    #[arg(short = 'R', long, requires = "files")]
    pub recursive: bool,
}

/// The format in which `--dry-run` prints a [`Workload`].
#[derive(Debug, Clone, Copy, Default, clap::ValueEnum)]
pub enum ManifestFormat {
    #[default]
    Yaml,
    Json,
}

impl Workload {
    /// Wraps objects that come from no file.
    pub(super) fn from_objects(objects: Vec<Value>, is_generated: bool) -> Self {
        let documents = objects.into_iter().map(Document::from).collect();
        Self { documents, cron_jobs: Vec::new(), is_generated }
    }

    pub(super) fn objects(&self) -> impl Iterator<Item = &Value> {
        self.documents.iter().map(|document| &document.object)
    }

    /// Returns the UID of the original Job if this is a rerun that creates claims.
    pub fn find_rerun_with_claims(&self) -> Option<&str> {
        self.objects().find(|object| object["kind"] == "PersistentVolumeClaim")?;
        self.objects().find_map(|job| job["metadata"]["annotations"][RERUN_OF_ANNOTATION].as_str())
    }

    /// Reads `sources`, or builds a Job from `options`, and tells on stderr what is left out. The
    /// future can be dropped while it waits for a pipe or terminal.
    ///
    /// # Errors
    ///
    /// Fails if both or neither are given, or if they are unreadable or invalid.
    pub async fn load(
        sources: ManifestSources,
        options: CommandOptions,
        caller: Caller,
    ) -> Result<Self, RunError> {
        let ManifestSources { files, recursive } = sources;
        Ok(read_on_thread(move || match (files.first(), options == CommandOptions::default()) {
            (Some(_), true) => Self::read_manifests(&files, recursive),
            (None, false) => {
                let input = options.each_line.as_deref().map(lines::read).transpose()?;
                let objects = job::build(&options, input.as_deref(), &caller, draw_name_suffix())?;
                Ok(Self::from_objects(objects, true))
            }
            (Some(file), false) => Err(Failure::usage(format!(
                "Job options cannot be combined with the manifest {file:?}; set them in that \
                 file, or put -- before {file:?} if it is the command"
            ))),
            (None, true) => Err(Failure::usage(
                "nothing to run; pass a manifest file, or a command as in `--image busybox -- echo \
                 hello`",
            )),
        })
        .await?)
    }

    fn read_manifests(files: &[String], recursive: bool) -> Result<Self, Failure> {
        let Selection { documents, cron_jobs, notes } =
            selection::select(manifest::read(files, recursive)?)?;
        notes.iter().for_each(|note| Terminal::standard().write_stderr_line(note));
        if !documents.iter().any(|document| job::is_job(&document.object)) {
            // The Job may be misspelled, or be a CronJob of a removed version.
            for document in &documents {
                let version = document.object["apiVersion"].as_str().unwrap_or_default();
                if let Some(reason) = explain_unsupported(version, document.kind()) {
                    let note = document.format_message("kind", &reason);
                    Terminal::standard().write_stderr_line(&neutralize(&note));
                }
            }
            let kinds: BTreeSet<&str> = documents.iter().map(Document::kind).collect();
            let found = Vec::from_iter(kinds).join(", ");
            return Err(Failure::usage(format!(
                "{}: the manifest contains no Job (found {}); add one, or use `piecework apply`",
                files.join(", "),
                if found.is_empty() { "only skipped objects" } else { &found }
            )));
        }
        // Reports invalid ordering annotations before a server is started.
        stages::plan(&documents)?;
        Ok(Self { documents, cron_jobs, is_generated: false })
    }

    /// Returns the Job if it has a name and is the only object apart from its inputs.
    pub fn find_only_job(&self) -> Option<&Document> {
        let mut others = self.documents.iter().filter(|other| !inputs::is_chunk(&other.object));
        let job = others.next().filter(|job| job.object["metadata"]["name"].is_string())?;
        others.next().is_none().then_some(job)
    }

    /// Returns whether a Job uses the host image.
    pub fn uses_host_image(&self) -> bool {
        self.objects().any(job::uses_host_image)
    }

    /// Returns whether this is one Job that was made from options.
    pub fn is_command(&self) -> bool {
        self.find_only_job().is_some_and(|job| job::is_command_job(&job.object))
    }

    /// Returns whether a Job was built with `--host`.
    pub fn uses_host(&self) -> bool {
        self.objects().any(job::uses_host)
    }

    /// Returns whether a Job reads the standard input of this process.
    pub fn reads_stdin(&self) -> bool {
        self.objects().any(job::reads_stdin)
    }

    /// Returns whether the Job can read standard input directly. That takes a single attempt,
    /// because what it has read cannot be given to the next.
    pub fn can_share_stdin(&self, caller: &Caller) -> bool {
        self.find_only_job().is_some_and(|Document { object: job, .. }| {
            let retries =
                job["spec"].get("backoffLimitPerIndex").unwrap_or(&job["spec"]["backoffLimit"]);
            let may_prompt = caller.stdin == StdinKind::Terminal
                && job::uses_host(job)
                && job::is_single_command(job);
            (may_prompt || job::reads_stdin(job))
                && !job::has_terminal(job)
                && retries == 0
                && job["metadata"]["annotations"][OOM_MEMORY_CAP_ANNOTATION].is_null()
        })
    }

    /// Connects commands to the caller's programs and, if they are to be followed, standard input.
    /// Prints warnings to stderr.
    ///
    /// # Errors
    ///
    /// Fails if a host program does not exist, or if a Job needs input and there is none.
    pub fn connect_caller(&mut self, caller: &Caller, is_followed: bool) -> Result<(), RunError> {
        let warn = |text: &str| Terminal::standard().write_stderr_line(&neutralize(text));
        for Document { object: job, .. } in &mut self.documents {
            if host::runs_as(job, caller)
                && let Some(warning) = host::resolve_program(job, caller)?
            {
                warn(&warning);
            }
            if !self.is_generated && host::runs_as(job, caller) {
                warn("this Job runs on the host as you, with the variables of this shell");
            }
            let is_new = self.is_generated && job::is_command_job(job);
            match (caller.stdin, job::reads_stdin(job)) {
                (StdinKind::Null, true) if !is_new => {
                    return Err(RunError::rejected(
                        "this command had piped input, which history does not keep; pipe it in \
                         again, or put `: |` before this command if it reads none",
                    ));
                }
                (StdinKind::Terminal, true) if !is_new && !job::has_terminal(job) => {
                    warn("this command reads standard input; type it and press Ctrl-D")
                }
                (StdinKind::Data, false)
                    if is_new && is_followed && job::is_single_command(job) =>
                {
                    job::open_stdin(job, false)
                }
                (StdinKind::Data, false) if is_new => warn(
                    "Warning: standard input is not passed on, because only a single item of \
                     `piecework run` can read it; use --each-line - or a file",
                ),
                _ => {}
            }
        }
        Ok(())
    }

    /// Prints the objects to stdout as a manifest. Those without a namespace get
    /// `namespace`.
    ///
    /// # Errors
    ///
    /// Fails if stdout cannot be written.
    pub fn print(self, format: ManifestFormat, namespace: Option<&str>) -> Result<(), RunError> {
        let mut objects =
            Vec::from_iter(self.documents.into_iter().map(|document| document.object));
        for object in &mut objects {
            if job::is_command_job(object)
                || object["metadata"]["annotations"][RERUN_OF_ANNOTATION].is_string()
            {
                prepare_export(object);
            }
            if let Some(namespace) = namespace
                && object["metadata"]["namespace"].is_null()
            {
                object["metadata"]["namespace"] = namespace.into();
            }
        }
        let text = match (format, &objects[..]) {
            (ManifestFormat::Yaml, all) => {
                Vec::from_iter(all.iter().map(yaml::render)).join("---\n")
            }
            (ManifestFormat::Json, [job]) => format_pretty(job),
            (ManifestFormat::Json, all) => {
                format_pretty(&json!({"apiVersion": "v1", "kind": "List", "items": all}))
            }
        };
        Ok(Terminal::standard().write_result(&text)?)
    }
}

/// Makes a generated Job safe to use elsewhere, and says on stderr what it depends on.
fn prepare_export(job: &mut Value) {
    let extensions = portability::list_extensions(job).join(", ");
    if !extensions.is_empty() {
        portability::add_guard(job);
        Terminal::standard().write_stderr_line(&format!(
            "Warning: this Job needs piecework for {extensions}, and fails on Kubernetes"
        ));
    }
    if job::uses_host(job) {
        host::set_secret(job, None);
        Terminal::standard().write_stderr_line(
            "Warning: the manifest omits your variables; only `piecework run` and `piecework \
             submit` add them",
        );
    }
}

/// Returns the random bytes that make generated names unique.
#[allow(clippy::disallowed_methods)] // The Job builders take the result as an argument.
pub(super) fn draw_name_suffix() -> [u8; 5] {
    rand::random()
}

/// Unlike `spawn_blocking`, this does not make the runtime wait for the thread at shutdown.
pub(super) async fn read_on_thread<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        let _ = sender.send(read());
    });
    receiver.await.unwrap_or_else(|_| Err(Failure::usage("failed to read the input")))
}
