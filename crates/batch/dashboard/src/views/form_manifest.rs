//! The manifest for the submit form: the Job that `piecework submit` would build.

use axum::{Json, Router, extract::State, routing::post};
use k8s_openapi::api::core::v1::Node;
use piecework_batch_api::items::ItemIndexes;
use piecework_client::{path::cluster_path, untyped::ApiClient};
use piecework_jobs::{
    command::{
        build,
        caller::Caller,
        cpus::Cpus,
        gpus::{self, DeviceSupply, GpuRequest},
        sources::{Grid, Source},
        spec::{CommandSpec, ExecutionSpec},
    },
    object::{
        fields::{encode, escape},
        requests,
    },
};
use piecework_manifests::yaml;
use serde::Deserialize;

use crate::{
    ApiError, Gateway,
    error::JsonBody,
    form::{parse_field, parse_limits},
};

/// The fields of the submit form, as typed. POST /manifest returns their YAML as a JSON string.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct QuickJob {
    name: String,
    image: String,
    command: String,
    count: String,
    parallelism: String,
    inputs: String,
    cpus: String,
    memory: String,
    gpus: String,
    timeout: String,
}

/// Returns the route of the form.
pub fn routes() -> Router<Gateway> {
    Router::new().route("/manifest", post(render_manifest))
}

async fn render_manifest(
    State(gateway): State<Gateway>,
    body: JsonBody<QuickJob>,
) -> Result<Json<String>, ApiError> {
    let Json(form) = body?;
    let devices = match parse_field("gpus", &form.gpus, str::parse::<GpuRequest>)? {
        None | Some(GpuRequest { count: 0, .. }) => None,
        Some(GpuRequest { kind: Some(kind), count }) => Some((kind, count)),
        Some(GpuRequest { count, .. }) => Some((choose_gpu(&gateway.api(), count).await?, count)),
    };
    build_manifest(&form, devices).map(Json)
}

async fn choose_gpu(client: &ApiClient, count: u16) -> Result<String, ApiError> {
    let nodes = match requests::list_typed::<Node>(client, &cluster_path::<Node>()).await {
        Err(failure) if failure.code() == 403 => return Ok(gpus::DEFAULT_KIND.into()),
        result => result?,
    };
    let mut supply = DeviceSupply::default();
    nodes.iter().for_each(|node| supply.add_node(node));
    Ok(supply.choose_kind("the server", count)?)
}

/// Returns the YAML of the Job, followed by the ConfigMaps of its inputs.
fn build_manifest(form: &QuickJob, devices: Option<(String, u16)>) -> Result<String, ApiError> {
    let source = match form.inputs.trim() {
        "" => Source::Array(ItemIndexes::from_count(parse_number("count", &form.count)?)),
        _ => Source::Lines { file: "inputs".into(), is_null_separated: false },
    };
    let options = CommandSpec {
        name: Some(form.name.trim().to_owned()).filter(|name| !name.is_empty()),
        image: Some(form.image.trim().to_owned()),
        sources: vec![source],
        is_queued: true,
        execution: ExecutionSpec {
            parallelism: Some(parse_number("parallelism", &form.parallelism)?),
            ..parse_limits(&form.cpus, &form.memory, &form.timeout)?
        },
        ..CommandSpec::default()
    };
    if options.execution.cpus == Some(Cpus::All) {
        return Err(ApiError::bad_request("cpus: a manifest needs a number, such as 2"));
    }
    let grid = Grid::load(&options.sources, &|_| Ok(form.inputs.clone().into_bytes()))?;
    // The caller is empty, so the gateway's user, variables and directory cannot reach the Job.
    let caller = Caller { umask: 0o022, ..Caller::default() };
    let (chunks, mut job) =
        build::build(&options, grid.as_ref(), &caller, build::draw_name_suffix())?;
    if let Some((kind, count)) = devices {
        gpus::apply(&mut job, &kind, count);
    }
    // The script is added afterwards, because its braces are not placeholders.
    let script = form.command.trim();
    if let Some(pod) = job.spec.as_mut().and_then(|spec| spec.template.spec.as_mut())
        && !script.is_empty()
    {
        pod.containers[0].command = Some(["sh", "-c", script].map(escape).into());
        pod.containers[0].args = None;
    }
    if options.name.is_none() {
        // The same manifest can be submitted several times.
        (job.metadata.name, job.metadata.generate_name) = (None, Some("job-".into()));
    }
    let mut documents = vec![yaml::render(&encode(&job)?)];
    for chunk in &chunks {
        documents.push(yaml::render(&encode(chunk)?));
    }
    Ok(documents.join("---\n"))
}

fn parse_number(field: &str, text: &str) -> Result<u32, ApiError> {
    let number = if text.is_empty() { Ok(1) } else { text.parse() };
    number.map_err(|_| ApiError::bad_request(format!("{field}: expected a number such as 10")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn build_job(command: &str) -> Value {
        let [name, image, command, count, parallelism] =
            ["", "busybox", command, "3", "2"].map(String::from);
        let form = QuickJob { name, image, command, count, parallelism, ..QuickJob::default() };
        let text = build_manifest(&form, None).unwrap();
        serde_saphyr::from_str(&text).unwrap()
    }

    #[test]
    fn takes_nothing_from_the_host_and_keeps_the_default_command() {
        let job = build_job("");
        assert_eq!(job["metadata"]["generateName"], "job-");
        assert_eq!([&job["spec"]["completions"], &job["spec"]["parallelism"]], [3, 2]);
        let pod = &job["spec"]["template"]["spec"];
        assert_eq!(pod["volumes"], json!([{"name": "shm", "emptyDir": {"medium": "Memory"}}]));
        let container = &pod["containers"][0];
        assert!(container["env"].as_array().unwrap().iter().all(|each| each["value"].is_null()));
        assert!(container["workingDir"].is_null() && container["command"].is_null());
    }

    #[test]
    fn escapes_the_command_and_keeps_its_braces() {
        let job = build_job(r#"echo "a: b" $$ {}"#);
        assert_eq!(
            job["spec"]["template"]["spec"]["containers"][0]["command"],
            json!(["sh", "-c", r#"echo "a: b" $$$$ {}"#])
        );
    }
}
