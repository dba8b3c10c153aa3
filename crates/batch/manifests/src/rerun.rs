//! Combines a rerun with the objects that it needs.

use k8s_openapi::api::batch::v1::Job;
use piecework_batch_api::{attempts::is_command, files::UPLOAD_ANNOTATION, sweep::find_manifests};
use piecework_client::untyped::{ApiClient, Failure};
use piecework_jobs::{
    command::{host::runs_as, passed_variables, references, sources::read_on_thread},
    object::{
        authorship::find_other_user,
        fields::{encode, reads_stdin, uses_upload},
        manifest::write_job,
        requests::decode,
    },
    results::collect::collects_files,
    submit::{
        request::SubmitRequest,
        rerun::{Rerun, RerunSpec, plan},
        upload::{abbreviate, reuse},
    },
    sweep::{Sweep, SweepBase},
};
use serde_json::Value;

use crate::{
    companions::{CompanionFiles, is_companion},
    definitions,
    foreign::{may_be_defined_work, may_be_work},
    read::read_all,
    workload::Workload,
};

/// Builds a rerun with the objects in `files`, except those that are work. On a temporary server,
/// the default is the files of the earlier run. Reports a note and returns `None` if no item is
/// left. If the Job is another user's, this removes the caller from `request`.
///
/// # Errors
///
/// Fails if the Job is unknown or unfinished, if something that it needs is unavailable, or if
/// another user's Job would act with the caller's rights.
pub async fn prepare(
    client: &ApiClient,
    spec: &RerunSpec,
    mut files: Vec<String>,
    request: &mut SubmitRequest,
) -> Result<Option<Workload>, Failure> {
    let sweep = Sweep::find(client, &request.namespace, &spec.job).await?.advance().await?;
    if let Some(caller) = &request.caller
        && let Some(user) = find_other_user(client, &sweep.newest.job, caller).await?
    {
        if let Some(risk) = find_risk(&sweep.newest.job, spec, request) {
            return Err(Failure::usage(format!("job/{} belongs to {user}, and {risk}", spec.job)));
        }
        request.caller = None;
    }
    let caller = request.caller.as_ref();
    if files.is_empty() && request.is_ephemeral_server {
        if !is_command(&sweep.newest.job.metadata) {
            client.inform("repeating the Job as it was; after editing it, use `piecework run`");
        }
        files = find_manifests(&sweep.newest.job).unwrap_or_default();
        if !files.is_empty() {
            client.inform(&format!("reading the other objects from {} again", files.join(", ")));
        }
    }
    let mut objects = read_supplied(client.clone(), files.clone()).await?;
    let companion_files = CompanionFiles::new(&files, objects.iter());
    let Some(rerun) = plan(&sweep, spec, &objects, request).await? else { return Ok(None) };
    let Rerun { manifest: mut job, inputs, options, upload } = rerun;
    if request.is_ephemeral_server {
        let missing = references::find_missing(&job, &objects);
        if !missing.is_empty() {
            return Err(Failure::usage(format!(
                "job/{} needs {}, which history does not keep; pass a manifest with -f FILE",
                spec.job,
                missing.join(", ")
            )));
        }
    }

    if upload.is_none()
        && let Some(digest) = job["metadata"]["annotations"][UPLOAD_ANNOTATION].as_str()
    {
        client.report(&format!(
            "using the same files as before (snapshot {}); --upload DIR takes a new snapshot",
            abbreviate(digest)
        ));
        let mut typed: Job = decode(&job)?;
        // Otherwise the command and variables are those of the earlier Job.
        let has_new_paths = options.is_some()
            || !spec.changes.execution.env.is_empty()
            || passed_variables::list_names(&typed).next().is_some();
        if caller.is_some_and(|caller| runs_as(&typed, caller) || has_new_paths) {
            reuse(client, &mut typed, &request.namespace, &inputs, caller).await?;
            write_job(&mut job, &typed)?;
        }
    }
    for chunk in &inputs {
        objects.push(encode(chunk)?);
    }
    objects.push(job);
    let name = sweep.name().to_owned();
    Ok(Some(Workload {
        upload,
        companion_files,
        base: Some(SweepBase { name, newest: Some(sweep.newest), ..SweepBase::default() }),
        gpus: options.as_ref().unwrap_or(&spec.changes).execution.gpus.clone(),
        ..Workload::from_objects(objects, options.is_some())
    }))
}

/// Says how a rerun of another user's Job would use the caller's rights, and what to do instead.
fn find_risk(job: &Job, spec: &RerunSpec, request: &SubmitRequest) -> Option<&'static str> {
    if request.is_ephemeral_server {
        Some("would run with your rights here; rerun it on its own server, or ask them to")
    } else if spec.changes.name.is_some() {
        Some("would become yours under another name; remove --name")
    } else if reads_stdin(job) {
        Some("would read your standard input; ask them to rerun it")
    } else if spec.changes.upload.is_some() {
        Some("its command could select your ignored files; remove --upload")
    } else if uses_upload(job)
        && spec.changes.execution.env.iter().any(|(_, value)| value.contains('/'))
    {
        Some("a path in --env would not lead to its uploaded files; ask them to rerun it")
    } else if collects_files(job) && !request.detach {
        Some("would write to your directory; add --detach, then use `piecework results --dir DIR`")
    } else {
        None
    }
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
