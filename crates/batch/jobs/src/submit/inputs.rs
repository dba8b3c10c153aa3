//! Creates the objects that hold input lines and environments, and makes their Jobs own them.

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{ConfigMap, Secret},
};
use piecework_api::names;
use piecework_batch_api::{items::INPUTS_LABEL, variables};
use piecework_client::{
    path::{escape, namespace_path},
    untyped::{ApiClient, Failure},
};
use serde_json::{Value, json};

use super::created::CreatedJob;
use crate::{
    command::{
        build::draw_name_suffix,
        caller::Caller,
        host::{self, SecretData},
        notice, passed_variables, transfer,
    },
    limits::MAX_VARIABLES_BYTES,
    object::fields::{find_inputs, uses_host},
    results::source::{Patience, Reconnect},
};

/// A ConfigMap or Secret that a submission has created, has asked the server to create, or shares.
#[derive(Debug)]
pub struct CreatedInput {
    pub path: String,
    namespace: String,
    /// The name by which a Job refers to it.
    name: String,
    /// The chunk, if an earlier submission has created it for other Jobs.
    pub(super) shared: Option<Value>,
}

/// Returns whether `object` is an input ConfigMap.
pub fn is_chunk(object: &Value) -> bool {
    object["kind"] == "ConfigMap" && object["metadata"]["labels"][INPUTS_LABEL].is_string()
}

/// Creates a chunk and adds it to `created`. An identical one that already exists is shared.
///
/// # Errors
///
/// Fails if the request fails or the name is taken.
pub async fn create(
    client: &ApiClient,
    namespace: &str,
    chunk: &Value,
    created: &mut Vec<CreatedInput>,
) -> Result<(), Failure> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let collection = namespace_path::<ConfigMap>(namespace);
    let path = format!("{collection}/{}", escape(&text(&chunk["metadata"]["name"])));
    let name = text(&chunk["metadata"]["labels"][INPUTS_LABEL]);
    let input =
        CreatedInput { path: path.clone(), namespace: namespace.into(), name, shared: None };
    match client.get(&path).await {
        Ok(existing) if existing["data"] == chunk["data"] => {
            // One without owners is the user's own, and must not be deleted with these Jobs.
            if existing["metadata"]["ownerReferences"][0].is_object() {
                created.push(CreatedInput { shared: Some(chunk.clone()), ..input });
            }
            return Ok(());
        }
        Ok(_) => {}
        // Recorded first, so that an interrupted request is rolled back too.
        Err(failure) if failure.is_not_found() => created.push(input),
        Err(failure) => return Err(failure),
    }
    let result = client.post(&collection, chunk).await.map(drop);
    if result.as_ref().is_err_and(|failure| (400..500).contains(&failure.code())) {
        created.pop_if(|last| last.path == path);
    }
    result
}

/// Creates the Secrets with the environments of a `--host` Job and of a notice, and adds them to
/// `created`.
///
/// # Errors
///
/// Fails if a request fails, or if the Job had the variables of a user who is not the caller.
pub async fn create_environment(
    client: &ApiClient,
    job: &mut Job,
    caller: Option<&Caller>,
    created: &mut Vec<CreatedInput>,
) -> Result<(), Failure> {
    let refuse = || {
        Err(Failure::usage(
            "this Job takes its variables from its user's shell; ask them to repeat it with \
             `piecework rerun`",
        ))
    };
    match caller.filter(|caller| notice::find_own(job, caller).is_some()) {
        Some(caller) => {
            let data = host::encode_environment(&caller.variables, caller);
            let name = create_secret(client, job, data, created).await?;
            notice::set_secret(job, Some(name));
        }
        None if notice::find_secret(job).is_some() => return refuse(),
        None => {}
    }
    match caller.filter(|caller| host::runs_as(job, caller)) {
        Some(caller) => {
            let data = host::inherit_environment(job, caller);
            let name = create_secret(client, job, data, created).await?;
            host::set_secret(job, Some(&name));
        }
        None if uses_host(job) && host::find_secret(job).is_some() => return refuse(),
        None => {}
    }
    Ok(())
}

/// Creates the Secret with the variables of `--env NAME`, if there are any, and adds it to `created`.
///
/// # Errors
///
/// Fails if `caller` lacks one, or if the request fails.
pub async fn create_passed_variables(
    client: &ApiClient,
    job: &mut Job,
    caller: Option<&Caller>,
    created: &mut Vec<CreatedInput>,
) -> Result<(), Failure> {
    let data = passed_variables::encode(job, caller)?;
    if !data.is_empty() {
        let name = create_secret(client, job, data, created).await?;
        passed_variables::set_secret(job, &name);
    }
    Ok(())
}

/// Creates a Secret for `job`, adds it to `created` and returns its name.
pub(super) async fn create_secret(
    client: &ApiClient,
    job: &Job,
    data: SecretData,
    created: &mut Vec<CreatedInput>,
) -> Result<String, Failure> {
    if data.values().map(|value| value.0.len()).sum::<usize>() > MAX_VARIABLES_BYTES {
        return Err(Failure::usage(format!(
            "the variables that this Job takes from your shell exceed {} MiB; unset the largest, \
             and pass their contents in files",
            MAX_VARIABLES_BYTES >> 20
        )));
    }
    let namespace = job.metadata.namespace.clone().unwrap_or_default();
    let collection = namespace_path::<Secret>(&namespace);
    let prefix = variables::format_secret_prefix(job.metadata.name.as_deref().unwrap_or("job"));
    let name = names::generate(&prefix, draw_name_suffix());
    let secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data});
    let path = format!("{collection}/{}", escape(&name));
    created.push(CreatedInput { path, namespace, name: name.clone(), shared: None });
    let result = client.post(&collection, &secret).await.map(|_| name);
    created.pop_if(|_| result.as_ref().is_err_and(|failure| (400..500).contains(&failure.code())));
    result
}

/// Returns whether `job` needs the Secret or the list of inputs with this name.
pub(super) fn refers_to(job: &Job, name: &str) -> bool {
    find_inputs(job).is_some_and(|lines| lines.name() == name)
        || variables::list_secrets(job).iter().any(|secret| secret == name)
        || transfer::find_secret(job) == Some(name)
}

/// Makes each input a dependent of the Jobs that read it.
///
/// # Errors
///
/// Fails if a request is rejected, or if an outage of the server outlasts `patience`.
pub async fn set_owners(
    client: &ApiClient,
    inputs: &[CreatedInput],
    jobs: &[CreatedJob],
    patience: Patience,
) -> Result<(), Failure> {
    let reconnect = Reconnect::new(client, patience);
    for input in inputs {
        let owners: Vec<Value> = jobs
            .iter()
            .filter(|job| job.object.namespace == input.namespace && refers_to(&job.job, &input.name))
            .map(|CreatedJob { object, uid, .. }| {
                json!({"apiVersion": "batch/v1", "kind": "Job", "name": object.name, "uid": uid})
            })
            .collect();
        if let Some(chunk) = &input.shared {
            reconnect.retry(|| add_owners(client, input, chunk, &owners)).await?;
            continue;
        }
        let patch = json!({"metadata": {"ownerReferences": owners}});
        match reconnect.retry(|| client.merge_patch(&input.path, &patch)).await {
            // The variables of a Job that has already ended are gone.
            Err(failure) if failure.is_not_found() => {}
            result => _ = result?,
        }
    }
    Ok(())
}

/// Adds `owners` to those of a shared chunk, or creates it again if it has gone with them.
async fn add_owners(
    client: &ApiClient,
    input: &CreatedInput,
    chunk: &Value,
    owners: &[Value],
) -> Result<(), Failure> {
    loop {
        let stored = match client.get(&input.path).await {
            Err(failure) if failure.is_not_found() => None,
            stored => Some(stored?),
        };
        let mut object = stored.as_ref().unwrap_or(chunk).clone();
        let references = &mut object["metadata"]["ownerReferences"];
        let mut all = references.as_array().cloned().unwrap_or_default();
        all.retain(|owner| !owners.contains(owner));
        *references = json!([&all[..], owners].concat());
        let written = match stored {
            Some(_) => client.put(&input.path, &object).await,
            None => client.post(&namespace_path::<ConfigMap>(&input.namespace), &object).await,
        };
        match written {
            // Another submission or the garbage collector came first.
            Err(failure) if failure.code() == 409 => {}
            Err(failure) if failure.is_not_found() && stored.is_some() => {}
            written => return written.map(drop),
        }
    }
}
