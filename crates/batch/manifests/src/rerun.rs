//! Reads the files of a rerun: the objects that it needs beside its Job, and any edit of that Job.

use std::path::Path;

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{attempts::is_command, sweep::find_manifests};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_jobs::{
    command::{portability::forget_options, sources::read_on_thread, spec::StalePolicy},
    object::{
        access::pod_spec,
        fields::find_inputs,
        manifest::{read_job, write_job},
    },
    sweep::Sweep,
    verdict::ManifestSource,
};
use serde_json::Value;

use crate::{
    companions::{CompanionFiles, is_companion},
    definitions,
    foreign::{may_be_defined_work, may_be_work},
    manifests::Manifests,
    read::read_all,
};

/// Returns the objects in `files` that are not work, and the sweep's Job if it has been edited. For
/// a temporary server, the default is the files of the earlier run.
///
/// # Errors
///
/// Fails if they are unreadable or invalid. Unless `policy` keeps the recorded Job, it also fails if
/// the edited one cannot take its place.
pub async fn read_again(
    sweep: &Sweep,
    mut files: Vec<String>,
    is_temporary: bool,
    policy: Option<StalePolicy>,
) -> Result<(Manifests, Option<Value>), Failure> {
    let client = &sweep.reader.client;
    if files.is_empty() && is_temporary {
        files = find_manifests(&sweep.newest.job).unwrap_or_default();
        if !files.is_empty() {
            client.inform(&format!("reading the other objects from {} again", files.join(", ")));
        }
    }
    let objects = read_files(client.clone(), files.clone()).await?;
    let given = CompanionFiles::new(&files, objects.iter());
    let edited = find_edited(sweep, given, is_temporary, policy).await?;
    let objects = remove_work(objects);
    let companion_files = CompanionFiles::new(&files, objects.iter());
    Ok((Manifests { companion_files, ..Manifests::from_objects(objects) }, edited))
}

/// Looks in the `given` files, and otherwise in those of the earlier run.
async fn find_edited(
    sweep: &Sweep,
    mut given: CompanionFiles,
    is_temporary: bool,
    policy: Option<StalePolicy>,
) -> Result<Option<Value>, Failure> {
    let (client, recorded) = (&sweep.reader.client, &sweep.newest.job);
    let (name, namespace) = (sweep.name(), &sweep.reader.namespace);
    let source = ManifestSource::from_job(recorded);
    if is_command(&recorded.metadata) && source.is_none() {
        return Ok(None);
    }
    if given.find_job(name, namespace).is_none() {
        let paths = source.iter().filter(|_| is_temporary).flat_map(|source| source.paths.clone());
        let paths = Vec::from_iter(paths.filter(|path| Path::new(path).exists()));
        if paths.is_empty() {
            client.inform("repeating the Job as it was; to run an edited one, add -f FILE");
            return Ok(None);
        }
        let objects = read_files(client.silence(), paths.clone()).await?;
        given = CompanionFiles::new(&paths, objects.iter());
    }
    let mut definition = given.find_definition(name, namespace);
    let job = read_job(&definition);
    let is_unedited = match &source {
        Some(_) => ManifestSource::is_unedited(recorded, &definition),
        None => job.as_ref().is_some_and(|job| runs_the_same(job, recorded)),
    };
    let is_verbatim = source.is_some_and(|source| source.is_verbatim);
    match job.filter(|job| is_verbatim && find_inputs(job).is_none()) {
        _ if is_unedited => Ok(None),
        Some(mut job) => {
            client.report(&format!("using the edited manifest of job/{name}"));
            forget_options(&mut job);
            given.record(&mut job, &definition, namespace, is_temporary);
            write_job(&mut definition, &job)?;
            Ok(Some(definition))
        }
        None if policy == Some(StalePolicy::Keep) => Ok(None),
        None => Err(Failure::usage(format!(
            "cannot rerun job/{name}: its manifest has changed, and may need the options of its run\n\
             Repeat its `piecework run`, or add --stale keep to run the Job as it was."
        ))),
    }
}

/// Compares what a server does not default, for a Job that has no record of its definition.
fn runs_the_same(job: &Job, recorded: &Job) -> bool {
    let [new, old] = [job, recorded].map(|job| {
        let containers = pod_spec(job).containers.iter();
        Vec::from_iter(containers.map(|each| (&each.image, &each.command, &each.args)))
    });
    new == old
}

async fn read_files(client: ApiClient, files: Vec<String>) -> Result<Vec<Value>, Failure> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    read_on_thread(move || read_all(&files, client.reporter())).await
}

fn remove_work(mut objects: Vec<Value>) -> Vec<Value> {
    objects.retain(is_companion);
    let is_operator_work =
        |object: &Value| match objects.iter().rfind(|other| definitions::defines(other, object)) {
            Some(definition) => may_be_defined_work(object, definition),
            None => definitions::is_custom(object) && may_be_work(object),
        };
    objects.iter().filter(|object| !is_operator_work(object)).cloned().collect()
}
