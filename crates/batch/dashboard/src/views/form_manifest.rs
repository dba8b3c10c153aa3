//! The submit form: the command that `piecework submit --shell` would build, and its manifest.

use std::num::NonZeroU32;

use axum::{Json, extract::State};
use piecework_batch_api::items::ItemIndexes;
use piecework_client::untyped::{ApiClient, Failure};
use piecework_jobs::{
    command::{
        caller::Caller,
        portability::forget_options,
        sources::{Grid, Source},
        spec::{CommandSpec, ExecutionSpec, parse_image, parse_name},
    },
    object::fields::encode,
    submit::{gpus::GpuSource, plan::JobPlan},
};
use piecework_manifests::yaml;
use serde::Deserialize;

use crate::{
    ApiError, Gateway,
    blocking::run_on_thread,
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

pub(super) async fn render_manifest(
    State(gateway): State<Gateway>,
    body: JsonBody<QuickJob>,
) -> Result<Json<String>, ApiError> {
    let Json(form) = body?;
    run_on_thread(async move || Ok(Json(render(form.plan(&gateway.api()).await?)?))).await
}

impl QuickJob {
    /// Builds the Job with the kind of GPU that this server has.
    pub(crate) async fn plan(&self, client: &ApiClient) -> Result<JobPlan, ApiError> {
        let mut plan = self.build()?;
        let gpus = plan.request_gpus(GpuSource::Server(client.clone()), false, client.reporter());
        gpus.await.map_err(|failure| match failure {
            // The page would capitalise the option with which the message starts.
            Failure::Usage(reason) => Failure::usage(format!("cannot use {reason}")),
            other => other,
        })?;
        Ok(plan)
    }

    fn build(&self) -> Result<JobPlan, ApiError> {
        let source = match self.inputs.trim() {
            "" => Source::Array(ItemIndexes::from_count(
                parse_count("count", &self.count)?.unwrap_or(1),
            )),
            _ => Source::Lines { file: "-".into(), is_null_separated: false },
        };
        let script = Some(self.command.trim().to_owned()).filter(|script| !script.is_empty());
        let image = parse_field("image", &self.image, parse_image)?
            .ok_or_else(|| ApiError::bad_request("image: enter one, such as busybox"))?;
        let options = CommandSpec {
            name: parse_field("name", &self.name, parse_name)?,
            image: Some(image),
            shell: script.is_some(),
            command: Vec::from_iter(script),
            sources: vec![source],
            is_queued: true,
            execution: ExecutionSpec {
                parallelism: parse_count("parallelism", &self.parallelism)?,
                gpus: parse_field("gpus", &self.gpus, str::parse)?,
                ..parse_limits(&self.cpus, &self.memory, &self.timeout)?
            },
            ..CommandSpec::default()
        };
        let grid = Grid::load(&options.sources, &|_| Ok(self.inputs.clone().into_bytes()))?;
        // The caller is empty, so the gateway's user, variables and directory cannot reach the Job.
        let caller = Caller { umask: 0o022, ..Caller::default() };
        JobPlan::from_command(options, grid, &caller)?
            .ok_or_else(|| ApiError::bad_request("inputs: enter one item on each line"))
    }
}

fn parse_count(field: &str, text: &str) -> Result<Option<u32>, ApiError> {
    parse_field(field, text, |text| {
        let count = text.parse().map(NonZeroU32::get);
        count.map_err(|_| "expected a whole number above zero, such as 10")
    })
}

/// Returns the YAML of the Job, followed by the ConfigMaps of its inputs.
fn render(mut plan: JobPlan) -> Result<String, Failure> {
    // This text is submitted only after an edit, which the options would not show.
    forget_options(&mut plan.job);
    if plan.given.name.is_none() {
        // The same manifest can be submitted several times.
        let name = plan.job.metadata.name.take().unwrap_or_default();
        plan.job.metadata.generate_name = Some(name.trim_end_matches(|c| c != '-').to_owned());
    }
    let mut documents = vec![yaml::render(&plan.encode()?)];
    for chunk in &plan.inputs {
        documents.push(yaml::render(&encode(chunk)?));
    }
    Ok(documents.join("---\n"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn fill_form() -> QuickJob {
        let [image, count, parallelism] = ["busybox", "3", "2"].map(String::from);
        QuickJob { image, count, parallelism, ..QuickJob::default() }
    }

    #[test]
    fn takes_nothing_from_the_host_and_keeps_the_default_command() {
        let text = render(fill_form().build().unwrap()).unwrap();
        let job: Value = serde_saphyr::from_str(&text).unwrap();
        assert_eq!(job["metadata"]["generateName"], "busybox-");
        assert_eq!([&job["spec"]["completions"], &job["spec"]["parallelism"]], [3, 2]);
        let pod = &job["spec"]["template"]["spec"];
        assert_eq!(pod["volumes"], json!([{"name": "shm", "emptyDir": {"medium": "Memory"}}]));
        let container = &pod["containers"][0];
        assert!(container["env"].as_array().unwrap().iter().all(|each| each["value"].is_null()));
        assert!(container["workingDir"].is_null() && container["command"].is_null());
    }

    #[test]
    fn the_command_names_the_job_and_appears_in_lists() {
        let form = QuickJob { command: "echo {} | wc".into(), ..fill_form() };
        let metadata = &form.build().unwrap().encode().unwrap()["metadata"];
        assert_eq!(metadata["annotations"]["piecework.dev/command-line"], "echo {} | wc");
        assert!(metadata["name"].as_str().unwrap().starts_with("echo-"));
    }

    #[test]
    fn fields_get_the_checks_of_the_options() {
        for (form, expected) in [
            (QuickJob { name: "My Job".into(), ..fill_form() }, "name: use at most 63 lowercase"),
            (QuickJob { image: "busy box".into(), ..fill_form() }, "image: "),
            (QuickJob { count: "10e".into(), ..fill_form() }, "count: expected a whole number"),
            (QuickJob { count: "0".into(), ..fill_form() }, "count: expected a whole number"),
        ] {
            let message = form.build().unwrap_err().message;
            assert!(message.starts_with(expected), "{message}");
        }
    }
}
