//! The `logs` command: prints container logs for a Pod, a workload or a label selector.

use std::pin::pin;

use futures::{AsyncReadExt, StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use kube::ResourceExt;
use piecework_api::{pod::phase, workload};
use piecework_batch_api::{attempts::find_unfinished_init, history::Attempt};
use piecework_client::{
    path::escape,
    untyped::{
        Failure, append_query, describe_request_error,
        discovery::{Resource, Resources},
        watcher::{Change, follow, list},
    },
};
use piecework_jobs::{
    limits::{MAX_LOG_LINE_BYTES, MAX_LOG_STREAMS},
    names::{Access, JobName, Kind, parse_job},
    object::requests::decode,
    results::output::LineBuffer,
};

use super::{job_logs, select::resolve_namespace};
use crate::{Context, JobQuery, Lookup, limits::FIRST_POD_TIMEOUT, options::LogsOptions};

/// The annotation that selects a Pod's default container.
const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";
/// The default `--tail` with a label selector, as in kubectl.
const SELECTOR_TAIL: i64 = 10;

/// Returns the query for the Job, schedule or Pod that `options` name.
pub(crate) fn build_job_query(options: &LogsOptions) -> JobQuery {
    let name = match &options.target {
        Some(target) if options.job.is_set() => JobName::parse(target).ok(),
        Some(target) => JobName::parse_as(target, &[Kind::Job, Kind::Schedule, Kind::Pod]),
        None => options.selector.is_none().then_some(JobName::LAST),
    };
    let Some(name) = name else { return JobQuery::without_jobs(Access::Object) };
    let is_exact = !name.may_be(Kind::Job) && !name.may_be(Kind::Schedule);
    JobQuery { is_exact, ..JobQuery::new(Access::Read, &options.scope, [name]) }
}

/// Prints the selected logs.
///
/// # Errors
///
/// Fails if the options are invalid, the target has no Pods or a log cannot be read.
pub async fn logs(
    context: &Context,
    mut options: LogsOptions,
    named: Option<Lookup>,
) -> Result<(), Failure> {
    if options.tail.is_some_and(|tail| tail < -1) {
        return Err(Failure::usage("--tail must be greater than or equal to -1"));
    }
    if options.target.as_deref() == Some("") {
        return Err(Failure::usage("the name of the Pod or Job is empty"));
    }
    let namespace = resolve_namespace(context, &options.scope).to_string();
    match named {
        Some(Lookup { result: Ok(pod), .. }) if pod.kind == Kind::Pod => {
            if let Some(job_uid) = &pod.recorded_in {
                let printing = job_logs::print_recorded_pod(context, &options, &pod.name, job_uid);
                return Box::pin(printing).await;
            }
        }
        // The request for the Pod fails as in kubectl.
        Some(Lookup { result: Err(failure), reference })
            if reference.name.may_be(Kind::Pod) && matches!(failure.code(), 403 | 404) => {}
        Some(Lookup { result, .. }) => {
            let job = result?.select_run(&context.client).await?;
            if Box::pin(job_logs::print(context, &mut options, &job)).await? {
                return Ok(());
            }
        }
        None if options.job.is_set() => {
            drop(parse_job(options.target.as_deref().unwrap_or_default())?)
        }
        None => {}
    }
    let resources = Resources::discover(&context.client).await?;
    let pods = select_pods(context, &resources, &options, &namespace).await?;
    let mut streams = Vec::new();
    for pod in pods {
        let name = pod.name_any();
        let init = find_unfinished_init(&pod).filter(|_| options.uses_default_container());
        let template = PodTemplateSpec { metadata: Some(pod.metadata), spec: pod.spec };
        let containers = match init {
            Some(init) => vec![select_init_container(context, &init.attempt)],
            None => select_containers(context, &options, &template)?,
        };
        for container in containers {
            let path = build_log_path(&namespace, &name, &container, &options);
            streams.push((format!("[pod/{name}/{container}] "), path));
        }
    }
    if streams.len() > MAX_LOG_STREAMS && options.follow {
        return Err(Failure::usage(format!(
            "cannot follow {} logs at once (the limit is {MAX_LOG_STREAMS}); select fewer Pods",
            streams.len()
        )));
    }
    let with_prefix = options.prefix || options.all_pods;
    if let [(_, path)] = &streams[..]
        && !with_prefix
    {
        return copy_log(context, path, None).await;
    }
    let concurrency = if options.follow { streams.len().max(1) } else { 1 };
    stream::iter(streams.into_iter().map(Ok))
        .try_for_each_concurrent(concurrency, async |(prefix, path)| {
            let prefix = if with_prefix { prefix } else { String::new() };
            copy_log(context, &path, Some(LineBuffer::with_label(prefix))).await
        })
        .await
}

/// Copies a log to stdout: in whole `lines`, or else byte for byte.
async fn copy_log(
    context: &Context,
    path: &str,
    mut lines: Option<LineBuffer>,
) -> Result<(), Failure> {
    let mut source = context.client.open_stream(path).await?;
    let mut buffer = vec![0; MAX_LOG_LINE_BYTES];
    loop {
        let count = source.read(&mut buffer).await.map_err(describe_read_error)?;
        match &mut lines {
            Some(lines) => {
                let bytes: &[u8] =
                    if count > 0 || lines.is_empty() { &buffer[..count] } else { b"\n" };
                lines.push(bytes).try_for_each(|piece| context.terminal.write(&piece?))?;
            }
            None => context.terminal.write(&buffer[..count])?,
        }
        if count == 0 {
            return Ok(());
        }
    }
}

fn describe_read_error(error: std::io::Error) -> Failure {
    let cause = describe_request_error(&error);
    Failure::Connection(format!("failed to read the log stream: {cause}"))
}

/// Builds the log request path, with the options as query parameters (spec/api.md 4.4).
fn build_log_path(namespace: &str, pod: &str, container: &str, options: &LogsOptions) -> String {
    let number = |value: Option<i64>| value.map(|v| v.to_string()).unwrap_or_default();
    let flag = |value: bool| if value { "true" } else { "" };
    let default_tail = (options.selector.is_some() && !options.all_pods).then_some(SELECTOR_TAIL);
    let tail = options.tail.or(default_tail).filter(|tail| *tail >= 0);
    let since = options
        .since
        .map(|since| i64::try_from(since.as_secs_f64().ceil() as u64).unwrap_or(i64::MAX));
    let limit = options.limit_bytes.filter(|bytes| *bytes > 0).map(|bytes| bytes.to_string());
    append_query(
        &format!("/api/v1/namespaces/{}/pods/{}/log", escape(namespace), escape(pod)),
        &[
            ("container", container),
            ("follow", flag(options.follow)),
            ("previous", flag(options.previous)),
            ("tailLines", &number(tail)),
            ("timestamps", flag(options.timestamps)),
            ("sinceSeconds", &number(since)),
            ("sinceTime", options.since_time.as_deref().unwrap_or_default()),
            ("limitBytes", &limit.unwrap_or_default()),
        ],
    )
}

async fn select_pods(
    context: &Context,
    resources: &Resources,
    options: &LogsOptions,
    namespace: &str,
) -> Result<Vec<Pod>, Failure> {
    let pod_resource = resources.find("pods")?;
    let collection = pod_resource.collection_path(Some(namespace));
    let build_path = |selector: &str| append_query(&collection, &[("labelSelector", selector)]);
    if let Some(selector) = &options.selector {
        let (pods, _) = list(&context.client, &build_path(selector)).await?;
        if pods.is_empty() {
            context
                .terminal
                .write_stderr_line(&format!("No resources found in {namespace} namespace."));
        }
        return pods.iter().map(decode).collect();
    }
    let target = options.target.as_deref().unwrap_or_default();
    let (kind, name) = target.split_once('/').unwrap_or(("pod", target));
    let resource = resources.find(kind)?;
    let object = context.client.get(&resource.object_path(namespace, name)).await?;
    if resource == pod_resource {
        return Ok(vec![decode(&object)?]);
    }
    let selector = workload::format_selector(&object.into()).ok_or_else(|| {
        let reason = match resource.group.contains('.') {
            true => "it has no Pod selector; name one of its Jobs, which `piecework history` lists",
            false => "it has no Pods",
        };
        Failure::usage(format!(
            "cannot get the logs from {}/{name}: {reason}",
            resource.full_singular()
        ))
    })?;
    let mut pods = wait_for_pods(context, resource, name, &build_path(&selector)).await?;
    if options.all_pods {
        return Ok(pods);
    }
    pods.sort_by_key(log_priority);
    if pods.len() > 1 {
        context.terminal.write_stderr_line(&format!(
            "Found {} pods, using pod/{}",
            pods.len(),
            pods[0].name_any()
        ));
    }
    pods.truncate(1);
    Ok(pods)
}

/// Returns the matching Pods, waiting for the first one if there are none yet.
async fn wait_for_pods(
    context: &Context,
    resource: &Resource,
    name: &str,
    path: &str,
) -> Result<Vec<Pod>, Failure> {
    let waiting = async {
        let mut changes = pin!(follow(&context.client, path));
        while let Some(change) = changes.next().await {
            match change? {
                Change::Listed(items) if !items.is_empty() => {
                    return items.iter().map(decode).collect();
                }
                Change::Changed(item) => return Ok(vec![decode(&item)?]),
                _ => {}
            }
        }
        Ok(vec![])
    };
    tokio::time::timeout(FIRST_POD_TIMEOUT, waiting).await.map_err(|_| {
        let kind = resource.full_singular();
        let seconds = FIRST_POD_TIMEOUT.as_secs();
        Failure::usage(format!("timed out waiting for a Pod of {kind}/{name} after {seconds}s"))
    })?
}

/// Returns a sort key: running Pods first, then finished, then pending. Ties go to the newest.
fn log_priority(pod: &Pod) -> impl Ord + use<> {
    let rank = match phase(pod) {
        "Running" => 0,
        "Succeeded" | "Failed" => 1,
        _ => 2,
    };
    (rank, std::cmp::Reverse(pod.creation_timestamp()))
}

/// Returns the containers of a Pod or Pod template that `options` select.
///
/// # Errors
///
/// Fails if it has no containers.
pub fn select_containers(
    context: &Context,
    options: &LogsOptions,
    pod: &PodTemplateSpec,
) -> Result<Vec<String>, Failure> {
    if let Some(container) = options.named_container() {
        return Ok(vec![container.clone()]);
    }
    if options.all_containers {
        let spec = pod.spec.clone().unwrap_or_default();
        let containers = spec.init_containers.into_iter().flatten().chain(spec.containers);
        return Ok(containers.map(|container| container.name).collect());
    }
    let (chosen, notices) = choose_default_container(pod)?;
    if options.selector.is_none() {
        notices.iter().for_each(|notice| context.terminal.write_stderr_line(notice));
    }
    Ok(vec![chosen])
}

/// Returns the name of an init container that takes the place of the default one, and says so.
pub fn select_init_container(context: &Context, attempt: &Attempt) -> String {
    let Attempt { pod, container, .. } = attempt;
    context.terminal.write_stderr_line(&format!(
        "Showing the init container \"{container}\", because pod/{pod} started no later one"
    ));
    container.clone()
}

/// Returns the default container and the notices that kubectl prints about the choice.
fn choose_default_container(pod: &PodTemplateSpec) -> Result<(String, Vec<String>), Failure> {
    let metadata = pod.metadata.clone().unwrap_or_default();
    let spec = pod.spec.clone().unwrap_or_default();
    let name = metadata.name.unwrap_or_default();
    let ephemeral = spec.ephemeral_containers.iter().flatten();
    let init = spec.init_containers.iter().flatten();
    let mut all_names = Vec::from_iter(spec.containers.iter().map(|each| each.name.clone()));
    all_names.extend(ephemeral.map(|each| format!("{} (ephem)", each.name)));
    all_names.extend(init.map(|each| format!("{} (init)", each.name)));
    let mut notices = Vec::new();
    let annotations = metadata.annotations.unwrap_or_default();
    if let Some(annotated) = annotations.get(DEFAULT_CONTAINER).filter(|name| !name.is_empty()) {
        if all_names.iter().any(|name| name.split(' ').next() == Some(annotated.as_str())) {
            return Ok((annotated.to_string(), notices));
        }
        notices.push(format!("Default container name \"{annotated}\" not found in pod {name}"));
    }
    let first = spec.containers.into_iter().next();
    let chosen = first.ok_or_else(|| Failure::usage(format!("pod/{name} has no containers")))?.name;
    if all_names.len() > 1 {
        notices.push(format!("Defaulted container \"{chosen}\" out of: {}", all_names.join(", ")));
    }
    Ok((chosen, notices))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use piecework_jobs::object::fields::format_selector;
    use serde_json::json;

    use super::*;

    #[test]
    fn builds_log_paths() {
        let base = LogsOptions { target: Some("p".into()), ..LogsOptions::default() };
        for (options, expected) in [
            (base.clone(), "?container=c"),
            (
                LogsOptions { follow: true, tail: Some(0), ..base.clone() },
                "?container=c&follow=true&tailLines=0",
            ),
            (
                LogsOptions { tail: Some(-1), timestamps: true, ..base.clone() },
                "?container=c&timestamps=true",
            ),
            (LogsOptions { limit_bytes: Some(0), ..base.clone() }, "?container=c"),
            (
                LogsOptions {
                    previous: true,
                    since: Some(Duration::from_millis(1500)),
                    ..base.clone()
                },
                "?container=c&previous=true&sinceSeconds=2",
            ),
            (
                LogsOptions { selector: Some("a=b".into()), limit_bytes: Some(9), ..base.clone() },
                "?container=c&tailLines=10&limitBytes=9",
            ),
        ] {
            assert_eq!(
                build_log_path("n", "p", "c", &options),
                format!("/api/v1/namespaces/n/pods/p/log{expected}")
            );
        }
    }

    #[test]
    fn selects_default_container() {
        let two = json!([{"name": "a"}, {"name": "b"}]);
        let one = json!([{"name": "a"}]);
        for (annotation, containers, others, chosen, notices) in [
            ("", &one, json!({}), "a", vec![]),
            ("", &two, json!({}), "a", vec!["Defaulted container \"a\" out of: a, b"]),
            (
                "",
                &one,
                json!({"initContainers": [{"name": "i"}], "ephemeralContainers": [{"name": "e"}]}),
                "a",
                vec!["Defaulted container \"a\" out of: a, e (ephem), i (init)"],
            ),
            ("b", &two, json!({}), "b", vec![]),
            ("i", &one, json!({"initContainers": [{"name": "i"}]}), "i", vec![]),
            (
                "none",
                &one,
                json!({}),
                "a",
                vec!["Default container name \"none\" not found in pod p"],
            ),
            (
                "none",
                &two,
                json!({}),
                "a",
                vec![
                    "Default container name \"none\" not found in pod p",
                    "Defaulted container \"a\" out of: a, b",
                ],
            ),
        ] {
            let mut pod = json!({
                "metadata": {"name": "p", "annotations": {DEFAULT_CONTAINER: annotation}},
                "spec": others,
            });
            pod["spec"]["containers"] = containers.clone();
            let expected: (String, Vec<String>) =
                (chosen.into(), notices.into_iter().map(str::to_string).collect());
            assert_eq!(
                choose_default_container(&decode(&pod).unwrap()).ok(),
                Some(expected),
                "{pod}"
            );
        }
        assert!(choose_default_container(&PodTemplateSpec::default()).is_err());
    }

    #[test]
    fn formats_selectors() {
        for (selector, expected) in [
            (json!({"matchLabels": {"a": "b", "c": "d"}}), Some("a=b,c=d")),
            (
                json!({
                    "matchExpressions": [
                        {"key": "k", "operator": "In", "values": ["x", "y"]},
                        {"key": "e", "operator": "Exists"},
                        {"key": "g", "operator": "DoesNotExist"}
                    ],
                }),
                Some("k in (x,y),e,!g"),
            ),
            (json!(null), None),
            (json!({}), None),
        ] {
            assert_eq!(format_selector(&selector).as_deref(), expected);
        }
    }

    #[test]
    fn prefers_running_then_newest_pod() {
        let pod = |name: &str, phase: &str, time: &str| {
            let time = format!("2026-01-01T00:00:0{time}Z");
            let metadata = json!({"name": name, "creationTimestamp": time});
            decode::<Pod>(&json!({"metadata": metadata, "status": {"phase": phase}})).unwrap()
        };
        let mut pods = [
            pod("waiting", "Pending", "3"),
            pod("failed", "Failed", "1"),
            pod("newer", "Failed", "2"),
            pod("runs", "Running", "0"),
        ];
        pods.sort_by_key(log_priority);
        let names: Vec<_> = pods.iter().map(Pod::name_any).collect();
        assert_eq!(names, ["runs", "newer", "failed", "waiting"]);
    }
}
