//! Reads the objects that a rerun needs beside its Job.

use piecework_batch_api::{attempts::is_command, sweep::find_manifests};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_jobs::{command::sources::read_on_thread, sweep::Sweep};
use serde_json::Value;

use crate::{
    companions::{CompanionFiles, is_companion},
    definitions,
    foreign::{may_be_defined_work, may_be_work},
    manifests::Manifests,
    read::read_all,
};

/// Reads the objects in `files`, except those that are work. For a temporary server, the default is
/// the files of the earlier run.
///
/// # Errors
///
/// Fails if they are unreadable or invalid.
pub async fn read_companions(
    sweep: &Sweep,
    mut files: Vec<String>,
    is_temporary: bool,
) -> Result<Manifests, Failure> {
    let client = &sweep.reader.client;
    if files.is_empty() && is_temporary {
        if !is_command(&sweep.newest.job.metadata) {
            client.inform("repeating the Job as it was; after editing it, use `piecework run`");
        }
        files = find_manifests(&sweep.newest.job).unwrap_or_default();
        if !files.is_empty() {
            client.inform(&format!("reading the other objects from {} again", files.join(", ")));
        }
    }
    let objects = read_supplied(client.clone(), files.clone()).await?;
    let companion_files = CompanionFiles::new(&files, objects.iter());
    Ok(Manifests { companion_files, ..Manifests::from_objects(objects) })
}

async fn read_supplied(client: ApiClient, files: Vec<String>) -> Result<Vec<Value>, Failure> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let mut objects = read_on_thread(move || read_all(&files, client.reporter())).await?;
    objects.retain(is_companion);
    let is_operator_work =
        |object: &Value| match objects.iter().rfind(|other| definitions::defines(other, object)) {
            Some(definition) => may_be_defined_work(object, definition),
            None => definitions::is_custom(object) && may_be_work(object),
        };
    Ok(objects.iter().filter(|object| !is_operator_work(object)).cloned().collect())
}
