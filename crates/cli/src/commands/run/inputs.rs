//! Creates the ConfigMaps that hold input lines, and ties their lifetime to their Jobs.

use piecework_api::items::INPUTS_LABEL;
use piecework_client::path::escape;
use serde_json::{Value, json};

use super::submit::CreatedJob;
use crate::{client::ApiClient, error::Failure, job::find_inputs};

/// An input ConfigMap that a submission has created, or has asked the server to create.
#[derive(Debug)]
pub struct CreatedChunk {
    pub path: String,
    namespace: String,
    inputs: String,
}

/// Returns whether `object` is an input ConfigMap.
pub fn is_chunk(object: &Value) -> bool {
    object["kind"] == "ConfigMap" && object["metadata"]["labels"][INPUTS_LABEL].is_string()
}

/// Creates a chunk and adds it to `created`. An identical one that already exists is left alone.
///
/// # Errors
///
/// Fails if the request fails or the name is taken.
pub async fn create(
    client: &ApiClient,
    namespace: &str,
    chunk: &Value,
    created: &mut Vec<CreatedChunk>,
) -> Result<(), Failure> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let collection = format!("/api/v1/namespaces/{}/configmaps", escape(namespace));
    let path = format!("{collection}/{}", escape(&text(&chunk["metadata"]["name"])));
    match client.get(&path).await {
        Ok(existing) if existing["data"] == chunk["data"] => return Ok(()),
        Ok(_) => {}
        // Recorded first, so that an interrupted request is rolled back too.
        Err(failure) if failure.is_not_found() => {
            let inputs = text(&chunk["metadata"]["labels"][INPUTS_LABEL]);
            created.push(CreatedChunk { path: path.clone(), namespace: namespace.into(), inputs });
        }
        Err(failure) => return Err(failure),
    }
    let result = client.post(&collection, chunk).await.map(drop);
    if result.as_ref().is_err_and(|failure| (400..500).contains(&failure.code())) {
        created.pop_if(|last| last.path == path);
    }
    result
}

/// Makes each chunk a dependent of the Jobs that read it.
///
/// # Errors
///
/// Fails if a request fails.
pub async fn set_owners(
    client: &ApiClient,
    chunks: &[CreatedChunk],
    jobs: &[CreatedJob],
) -> Result<(), Failure> {
    for chunk in chunks {
        let owners: Vec<Value> = jobs
            .iter()
            .filter(|job| job.object.namespace == chunk.namespace)
            .filter(|job| find_inputs(&job.job).is_some_and(|inputs| inputs.name() == chunk.inputs))
            .map(|CreatedJob { object, uid, .. }| {
                json!({"apiVersion": "batch/v1", "kind": "Job", "name": object.name, "uid": uid})
            })
            .collect();
        client.merge_patch(&chunk.path, &json!({"metadata": {"ownerReferences": owners}})).await?;
    }
    Ok(())
}
