//! Prints what a run would create, for `--dry-run`.

use k8s_openapi::api::core::v1::ConfigMap;
use piecework_batch_api::{attempts::is_command, items::RERUN_OF_ANNOTATION};
use piecework_client::untyped::Failure;
use piecework_jobs::{
    command::{portability, preview},
    object::{access::find_annotation, manifest::read_job, requests::decode},
    submit::{inputs::is_chunk, plan::JobPlan},
};
use piecework_manifests::{error::RunError, json::format_pretty, yaml};
use serde_json::{Value, json};

use super::Workload;
use crate::terminal::Terminal;

/// The format in which `--dry-run` prints a [`Workload`].
#[derive(Debug, Clone, Copy, Default, clap::ValueEnum)]
pub enum ManifestFormat {
    #[default]
    Yaml,
    Json,
    Commands,
}

/// Prints the objects to stdout as a manifest, or their commands. Objects without a namespace get
/// `namespace`.
pub fn print_workload(
    workload: &Workload,
    format: ManifestFormat,
    namespace: Option<&str>,
) -> Result<(), RunError> {
    let terminal = Terminal::standard();
    if let Some(upload) = workload.plan().and_then(|plan| plan.upload.as_ref()) {
        upload.list(&terminal);
    }
    let text = match format {
        ManifestFormat::Commands => return Ok(print_commands(workload, &terminal)?),
        ManifestFormat::Yaml => {
            let objects = export(workload, namespace, &terminal)?;
            Vec::from_iter(objects.iter().map(yaml::render)).join("---\n")
        }
        ManifestFormat::Json => match &export(workload, namespace, &terminal)?[..] {
            [job] => format_pretty(job),
            all => format_pretty(&json!({"apiVersion": "v1", "kind": "List", "items": all})),
        },
    };
    Ok(terminal.write_result(&text)?)
}

fn print_commands(workload: &Workload, terminal: &Terminal) -> Result<(), Failure> {
    let objects = workload.documents().iter().map(|document| &document.object);
    let chunks: Vec<ConfigMap> =
        objects.clone().filter(|it| is_chunk(it)).map(decode).collect::<Result<_, _>>()?;
    let written = objects.filter_map(read_job).map(|job| (job, &chunks));
    let planned = workload.plan().map(|plan| (plan.job.clone(), &plan.inputs));
    let mut print = |command: String| terminal.write_line(&command);
    Terminal::end_result(written.chain(planned).try_for_each(|(mut job, chunks)| {
        portability::restore(&mut job);
        preview::print_commands(&job, chunks, &mut print)
    }))
}

/// Returns the objects for use elsewhere.
fn export(
    workload: &Workload,
    namespace: Option<&str>,
    terminal: &Terminal,
) -> Result<Vec<Value>, Failure> {
    let is_exported = |JobPlan { job, .. }: &JobPlan| {
        is_command(&job.metadata) || find_annotation(job, RERUN_OF_ANNOTATION).is_some()
    };
    let mut objects = Vec::new();
    for object in workload.documents().iter().map(|document| &document.object) {
        match JobPlan::from_manifest(object).filter(is_exported) {
            // The manifest of a gang already has its Service.
            Some(plan) => objects.extend(plan.export(terminal)?.pop()),
            None => objects.push(object.clone()),
        }
    }
    if let Some(plan) = workload.plan() {
        objects.extend(plan.clone().export(terminal)?);
    }
    for object in objects.iter_mut().filter(|object| object["metadata"]["namespace"].is_null()) {
        if let Some(namespace) = namespace {
            object["metadata"]["namespace"] = namespace.into();
        }
    }
    Ok(objects)
}
