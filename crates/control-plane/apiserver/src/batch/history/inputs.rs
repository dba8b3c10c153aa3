//! Copies the input ConfigMaps of Jobs, so that they can be rerun after their deletion.
//!
//! Only a ConfigMap that the Job names and that has the matching label is copied.

use piecework_api::meta;
use piecework_batch_api::items::{INPUTS_ANNOTATION, INPUTS_LABEL, Inputs};
use piecework_batch_api::job_record::strip_managed_fields;
use piecework_history::{Archive, Error, Scope};
use piecework_json::Value;

use super::{History, executor::Pool, find_kind, is_transient, iter_array};
use crate::{error::ApiResult, storage::lookup};

pub(super) fn is_input(config_map: &Value) -> bool {
    config_map["metadata"]["labels"][INPUTS_LABEL].is_string()
}

fn belongs_to(config_map: &Value, inputs: &Inputs) -> bool {
    config_map["metadata"]["labels"][INPUTS_LABEL] == inputs.name()
}

impl History {
    /// Returns the chunks of a Job's inputs that exist and are not in its record yet, by number.
    pub(super) async fn read_new_inputs(&self, job: &Value) -> ApiResult<Vec<(u32, Value)>> {
        let mut chunks = Vec::new();
        let annotation = job["metadata"]["annotations"][INPUTS_ANNOTATION].as_str();
        let Some(Ok(inputs)) = annotation.map(Inputs::parse) else { return Ok(chunks) };
        let kind = find_kind("v1", "ConfigMap")?;
        let namespace = Some(meta::namespace(job));
        for chunk in self.list_missing_chunks(meta::uid(job), &inputs).await? {
            let name = inputs.chunk_name(chunk);
            if let Some(stored) = lookup::find(&self.storage, kind, namespace, &name).await?
                && belongs_to(&stored.object, &inputs)
            {
                chunks.push((chunk as u32, strip_managed_fields(&stored.object)));
            }
        }
        Ok(chunks)
    }

    /// Copies the chunks that were created after their Job.
    pub(super) async fn record_inputs(&self, job: &Value) -> ApiResult<()> {
        for (chunk, object) in self.read_new_inputs(job).await? {
            self.record_chunk(meta::uid(job), chunk, object).await?;
        }
        Ok(())
    }

    /// Copies a chunk to the records of its owners, which need not exist any more.
    pub(super) async fn record_owned_input(&self, config_map: &Value) -> ApiResult<()> {
        let origin = self.resolve_origin(meta::namespace(config_map)).await?;
        for owner in iter_array(&config_map["metadata"]["ownerReferences"]) {
            let uid = owner["uid"].as_str().unwrap_or_default();
            let summary = self.get_summary(uid).await;
            if is_transient(&summary) {
                return summary.map(drop);
            }
            if !summary.is_ok_and(|summary| summary.origin == origin) {
                continue;
            }
            let record = self.find_stored(&Scope::ALL, uid).await?;
            let job = record.and_then(|record| record.job).unwrap_or_default();
            let annotation = job["metadata"]["annotations"][INPUTS_ANNOTATION].as_str();
            let Some(Ok(inputs)) = annotation.map(Inputs::parse) else { continue };
            for chunk in self.list_missing_chunks(uid, &inputs).await? {
                if inputs.chunk_name(chunk) == meta::name(config_map)
                    && belongs_to(config_map, &inputs)
                {
                    self.record_chunk(uid, chunk as u32, strip_managed_fields(config_map)).await?;
                }
            }
        }
        Ok(())
    }

    async fn list_missing_chunks(&self, job_uid: &str, inputs: &Inputs) -> ApiResult<Vec<usize>> {
        let uid = job_uid.to_owned();
        let list = move |archive: &Archive| match archive.list_input_chunks(&uid) {
            Err(Error::NotFound(_)) => Ok(Vec::new()),
            result => result,
        };
        let stored = self.executor.run(Pool::Read, list).await?;
        let is_missing = |chunk: &usize| stored.binary_search(&(*chunk as u32)).is_err();
        Ok((0..inputs.chunk_count()).filter(is_missing).collect())
    }

    async fn record_chunk(&self, job_uid: &str, chunk: u32, object: Value) -> ApiResult<()> {
        let uid = job_uid.to_owned();
        let write = move |archive: &Archive| {
            archive.record_input(&uid, chunk, object.to_string().as_bytes())
        };
        self.executor.run(Pool::Write, write).await
    }
}
