//! The manifest for the submit form: the Job that `piecework submit --array` would build.

use axum::{Json, Router, routing::post};
use piecework_api::items::ItemIndexes;
use piecework_jobs::{
    build::{
        command,
        sources::Source,
        spec::{CommandSpec, ExecutionSpec},
    },
    caller::Caller,
    fields::{encode, escape},
};
use piecework_manifests::yaml;
use serde::Deserialize;

use crate::{ApiError, Gateway, error::JsonBody};

/// The fields of the submit form, as typed. POST /manifest returns their YAML as a JSON string.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct QuickJob {
    name: String,
    image: String,
    command: String,
    count: String,
    parallelism: String,
}

/// Returns the route of the form.
pub fn routes() -> Router<Gateway> {
    Router::new().route("/manifest", post(render_manifest))
}

async fn render_manifest(body: JsonBody<QuickJob>) -> Result<Json<String>, ApiError> {
    let Json(form) = body?;
    let options = CommandSpec {
        name: Some(form.name.trim().to_owned()).filter(|name| !name.is_empty()),
        image: Some(form.image.trim().to_owned()),
        sources: vec![Source::Array(ItemIndexes::from_count(parse_number("count", &form.count)?))],
        execution: ExecutionSpec {
            parallelism: Some(parse_number("parallelism", &form.parallelism)?),
            ..ExecutionSpec::default()
        },
        ..CommandSpec::default()
    };
    // The caller is empty, so the gateway's user, variables and directory cannot reach the Job.
    let (_, mut job) = command::build(&options, None, &Caller::default(), [0; 5])?;
    // The script is added afterwards, because its braces are not placeholders.
    let script = form.command.trim();
    if let Some(pod) = job.spec.as_mut().and_then(|spec| spec.template.spec.as_mut())
        && !script.is_empty()
    {
        pod.containers[0].command = Some(["sh", "-c", script].map(escape).into());
    }
    if options.name.is_none() {
        // The same manifest can be submitted several times.
        (job.metadata.name, job.metadata.generate_name) = (None, Some("job-".into()));
    }
    Ok(Json(yaml::render(&encode(&job)?)))
}

fn parse_number(field: &str, text: &str) -> Result<u32, ApiError> {
    let number = if text.is_empty() { Ok(1) } else { text.parse() };
    number.map_err(|_| ApiError::bad_request(format!("{field}: expected a number such as 10")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    async fn build_job(command: &str) -> Value {
        let [name, image, command, count, parallelism] =
            ["", "busybox", command, "3", "2"].map(String::from);
        let form = QuickJob { name, image, command, count, parallelism };
        let Json(text) = render_manifest(Ok(Json(form))).await.unwrap();
        serde_saphyr::from_str(&text).unwrap()
    }

    #[tokio::test]
    async fn takes_nothing_from_the_host_and_keeps_the_default_command() {
        let job = build_job("").await;
        assert_eq!(job["metadata"]["generateName"], "job-");
        assert_eq!([&job["spec"]["completions"], &job["spec"]["parallelism"]], [3, 2]);
        let pod = &job["spec"]["template"]["spec"];
        assert_eq!(pod["volumes"], json!([{"name": "shm", "emptyDir": {"medium": "Memory"}}]));
        let container = &pod["containers"][0];
        assert!(container["env"].as_array().unwrap().iter().all(|each| each["value"].is_null()));
        assert!(container["workingDir"].is_null() && container["command"].is_null());
    }

    #[tokio::test]
    async fn escapes_the_command_and_keeps_its_braces() {
        let job = build_job(r#"echo "a: b" $$ {}"#).await;
        assert_eq!(
            job["spec"]["template"]["spec"]["containers"][0]["command"],
            json!(["sh", "-c", r#"echo "a: b" $$$$ {}"#])
        );
    }
}
