//! The `apply` command.

use piecework_batch_api::extensions;
use piecework_client::untyped::{Failure, discovery::Resources};
use piecework_manifests::{
    apply::apply_object, definitions, json, recreate::is_immutable_job_change, yaml,
};
use serde_json::Value;

use crate::{
    Context,
    options::ApplyOptions,
    output::{OutputFormat, strip_managed_fields},
};

/// Applies all manifests and prints one result per object.
///
/// # Errors
///
/// Fails if the options or manifests are invalid. Per-object failures are returned together at the
/// end.
pub async fn apply(context: &Context, options: ApplyOptions) -> Result<(), Failure> {
    let format = OutputFormat::parse(options.output.as_deref())?;
    if !matches!(
        format,
        OutputFormat::Table { wide: false }
            | OutputFormat::Name
            | OutputFormat::Json
            | OutputFormat::Yaml
    ) {
        return Err(Failure::usage(
            "unsupported output format for `apply`; use name, json or yaml",
        ));
    }
    let mut objects = options.objects.clone().unwrap_or_default();
    objects.iter().try_for_each(check_extensions)?;
    objects.sort_by_key(|object| !definitions::is_definition(object));
    let mut resources = Resources::discover(&context.client).await?;
    let validation = match options.validate.as_str() {
        "warn" => "Warn",
        "ignore" | "false" => "Ignore",
        _ => "Strict",
    };
    let dry_run = if options.dry_run == "server" { "All" } else { "" };
    let mut failures = Vec::new();
    for object in objects {
        let scope = options.scope.namespace.as_deref();
        let force = options.force;
        match apply_object(&context.client, &resources, scope, object, validation, dry_run, force)
            .await
        {
            Ok((resource, outcome, stored)) => {
                let name = stored["metadata"]["name"].as_str().unwrap_or_default();
                let title = format!("{}/{name}", resource.full_singular());
                let suffix = if dry_run.is_empty() { "" } else { " (server dry run)" };
                context.terminal.write_result(&match format {
                    OutputFormat::Json => json::format_pretty(&strip_managed_fields(&stored)),
                    OutputFormat::Yaml => {
                        format!("---\n{}", yaml::render(&strip_managed_fields(&stored)))
                    }
                    OutputFormat::Name => format!("{title}\n"),
                    _ => format!("{title} {}{suffix}\n", outcome.as_str()),
                })?;
                if dry_run.is_empty() {
                    let registering =
                        definitions::register(&context.client, &mut resources, &stored);
                    failures.extend(registering.await.err());
                }
            }
            Err(failure) if !force && is_immutable_job_change(&failure) => {
                let hint = "this change needs a new Job; add --force to delete and recreate it";
                failures.extend([failure, Failure::usage(hint)]);
            }
            Err(failure) => failures.push(failure),
        }
    }
    Failure::combine(failures)
}

/// Rejects invalid `piecework.dev/` annotations before any object is applied.
fn check_extensions(object: &Value) -> Result<(), Failure> {
    let kind = object["kind"].as_str().filter(|_| object["apiVersion"] == "batch/v1");
    let (kind, errors) = match kind {
        Some(kind @ "Job") => (kind, extensions::validate_job(&object.clone().into(), None)),
        Some(kind @ "CronJob") => {
            (kind, extensions::validate_cron_job(&object.clone().into(), None))
        }
        _ => return Ok(()),
    };
    if errors.is_empty() {
        return Ok(());
    }
    let errors = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    Err(Failure::Usage(format!("{kind} {} is invalid: {errors}", object["metadata"]["name"])))
}
