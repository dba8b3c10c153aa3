//! Loads the objects of a run from manifests or from a command line, before any server is needed.

use std::collections::BTreeSet;

use piecework_api::items::RERUN_OF_ANNOTATION;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::RunError;
use crate::{
    error::Failure,
    job::{self, Caller, CommandOptions, lines},
    manifest,
    output::{json::format_pretty, yaml},
    terminal::Terminal,
};

/// At least one Job, and the objects to create before it.
#[derive(Debug, Clone)]
pub struct Workload {
    pub(super) objects: Vec<Value>,
    /// Set if the Job was built from this process's command line.
    pub(super) caller: Option<Caller>,
}

/// The format in which `--dry-run` prints a [`Workload`].
#[derive(Debug, Clone, Copy, Default, clap::ValueEnum)]
pub enum ManifestFormat {
    #[default]
    Yaml,
    Json,
}

impl Workload {
    /// Returns the UID of the original Job if this is a rerun that creates claims.
    pub fn find_rerun_with_claims(&self) -> Option<&str> {
        self.objects.iter().find(|object| object["kind"] == "PersistentVolumeClaim")?;
        self.objects
            .iter()
            .find_map(|job| job["metadata"]["annotations"][RERUN_OF_ANNOTATION].as_str())
    }

    /// Reads `files`, or builds a Job from `options`. The future can be dropped while it waits for
    /// a pipe or terminal.
    ///
    /// # Errors
    ///
    /// Fails if both or neither are given, or if they are unreadable or invalid.
    pub async fn load(
        files: Vec<String>,
        options: CommandOptions,
        caller: Caller,
    ) -> Result<Self, RunError> {
        Ok(read_on_thread(move || match (files.first(), options == CommandOptions::default()) {
            (Some(_), true) => Self::read_manifests(&files),
            (None, false) => {
                let input = options.each_line.as_deref().map(lines::read).transpose()?;
                let objects = job::build(&options, input.as_deref(), &caller, draw_name_suffix())?;
                Ok(Self { objects, caller: Some(caller) })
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

    fn read_manifests(files: &[String]) -> Result<Self, Failure> {
        let objects = manifest::read_all(files)?;
        if !objects.iter().any(job::is_job) {
            let kinds: BTreeSet<&str> =
                objects.iter().filter_map(|object| object["kind"].as_str()).collect();
            return Err(Failure::usage(format!(
                "{}: the manifest contains no Job (found {}); add one, or use `piecework apply`",
                files.join(", "),
                Vec::from_iter(kinds).join(", ")
            )));
        }
        Ok(Self { objects, caller: None })
    }

    /// Returns whether a Job uses the host image.
    pub fn uses_host_image(&self) -> bool {
        self.objects.iter().any(job::uses_host_image)
    }

    /// Prints the objects to stdout as a manifest. Those without a namespace get
    /// `namespace`.
    ///
    /// # Errors
    ///
    /// Fails if stdout cannot be written.
    pub fn print(
        mut self,
        format: ManifestFormat,
        namespace: Option<&str>,
    ) -> Result<(), RunError> {
        for object in &mut self.objects {
            if let Some(namespace) = namespace
                && object["metadata"]["namespace"].is_null()
            {
                object["metadata"]["namespace"] = namespace.into();
            }
        }
        let text = match (format, &self.objects[..]) {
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
