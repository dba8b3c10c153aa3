//! Finds the input lines of attempts on Kubernetes, whose Pods do not carry them.

use k8s_openapi::api::{batch::v1::Job, core::v1::ConfigMap};
use piecework_batch_api::{
    history::Attempt,
    items::{InputChunk, Inputs},
};
use piecework_client::{path::object_path, untyped::ApiClient};
use tokio::sync::Mutex;

use crate::object::{fields::find_inputs, requests::decode};

/// Reads a Job's input ConfigMaps on demand, and keeps the last one.
#[derive(Default)]
pub(crate) struct InputLookup {
    namespace: String,
    inputs: Option<Inputs>,
    chunk: Mutex<Option<InputChunk>>,
}

impl InputLookup {
    pub fn new(job: &Job) -> Self {
        let namespace = job.metadata.namespace.clone().unwrap_or_default();
        Self { namespace, inputs: find_inputs(job), chunk: Mutex::default() }
    }

    /// Adds the attempt's input if it lacks it. If that fails, its index still names the item.
    pub async fn complete(&self, client: &ApiClient, attempt: &mut Attempt) {
        if let (None, Some(index)) = (&attempt.input, attempt.index) {
            attempt.input = self.read_line(client, index).await;
        }
    }

    /// Returns the line of an item, or `None` if it has none or that is unreadable.
    pub async fn read_line(&self, client: &ApiClient, index: u32) -> Option<String> {
        let inputs = self.inputs.as_ref()?;
        let mut chunk = self.chunk.lock().await;
        if chunk.as_ref().is_none_or(|chunk| chunk.line(index).is_none()) {
            let number = inputs.find_chunk(index)?;
            let name = inputs.chunk_name(number);
            let path = object_path::<ConfigMap>(&self.namespace, &name);
            let object = client.get(&path).await.ok()?;
            *chunk = inputs.decode_chunk(number, &decode(&object).ok()?).ok();
        }
        chunk.as_ref()?.line(index).map(str::to_owned)
    }
}
