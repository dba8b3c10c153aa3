//! Reads and interprets the state of one service and its Pods.

use std::{collections::BTreeMap, time::Duration};

use futures::AsyncReadExt;
use jiff::Timestamp;
use piecework_api::owner::GroupKind;
use piecework_client::{
    path::escape,
    untyped::{ApiClient, Failure, append_query, object::SelectedObject, watcher::list},
};
use piecework_explain::{Blocker, Cause, clean_log_line, startup, text::neutralize};
use piecework_jobs::{
    limits::{MAX_LOG_LINE_BYTES, WHY_LOG_TIMEOUT},
    object::{fields::format_selector, requests::decode, status::find_startup_problems},
};
use serde_json::{Value, json};

use super::remove::needs_time_to_stop;
use crate::{
    check::providers::find_kind,
    fields::{items, list_containers, matches_selector, read_group_kind},
    limits::{SERVICE_LOG_LINES, SERVICE_STEADY_TIME},
};

/// A workload and its Pods that are not being deleted.
pub struct ServiceState {
    workload: Value,
    pods: Vec<Value>,
}

/// The restart count of each container, by the UID of its Pod and its name.
pub type Restarts = BTreeMap<(String, String), u64>;

/// A container that has exited although it should be running.
pub struct Crash<'a> {
    pub container: &'a str,
    pod: &'a Value,
    terminated: &'a Value,
    is_restarted: bool,
}

/// Returns the label selector of a stored workload.
pub fn read_selector(workload: &Value) -> Option<String> {
    let selector = &workload["spec"]["selector"];
    match text(&workload["kind"]) {
        "ReplicationController" => format_selector(&json!({"matchLabels": selector})),
        "Pod" => format_selector(&json!({"matchLabels": workload["metadata"]["labels"]})),
        _ => format_selector(selector),
    }
}

/// Lists the Pods that match the selector of a stored workload and have its kind of controller.
pub async fn list_pods(client: &ApiClient, workload: &Value) -> Result<Vec<Value>, Failure> {
    if workload["kind"] == "Pod" {
        return Ok(vec![client.get(&pod_path(workload)).await?]);
    }
    let query = [("labelSelector", &*read_selector(workload).unwrap_or_default())];
    let (mut pods, _) = list(client, &append_query(&core_path(workload, "pods"), &query)).await?;
    // The Jobs of a chart often have the same labels as its Deployment.
    let is_owner = |owner: &Value| {
        let deployment = text(&owner["name"]).rsplit_once('-').unwrap_or_default().0;
        owner["uid"] == workload["metadata"]["uid"]
            || (workload["kind"] == "Deployment"
                && read_group_kind(owner) == GroupKind::REPLICA_SET
                && deployment == name(workload))
    };
    pods.retain(|pod| items(&pod["metadata"]["ownerReferences"]).any(is_owner));
    Ok(pods)
}

/// Returns the URL path of a stored Pod.
pub fn pod_path(pod: &Value) -> String {
    core_path(pod, &format!("pods/{}", name(pod)))
}

impl ServiceState {
    /// Reads the current state.
    pub async fn read(client: &ApiClient, object: &SelectedObject) -> Result<Self, Failure> {
        let workload = client.get(&object.path()).await?;
        let pods = list_pods(client, &workload).await?;
        Ok(Self::new(workload, pods))
    }

    fn new(mut workload: Value, mut pods: Vec<Value>) -> Self {
        pods.retain(|pod| {
            pod["metadata"]["deletionTimestamp"].is_null() && pod["status"]["phase"] != "Succeeded"
        });
        // A bare Pod is its own template, and its only replica until it succeeds.
        if workload["kind"] == "Pod" {
            workload["spec"] = json!({"template": workload, "replicas": pods.len()});
            workload["status"]["observedGeneration"] = workload["metadata"]["generation"].clone();
        }
        Self { workload, pods }
    }

    /// Returns whether it is a bare Pod that has failed, and so cannot recover.
    pub fn has_failed(&self) -> bool {
        self.workload["status"]["phase"] == "Failed"
    }

    fn replicas(&self) -> u64 {
        self.workload["spec"]["replicas"].as_u64().unwrap_or(1)
    }

    fn ready_pods(&self) -> impl Iterator<Item = &Value> {
        self.pods.iter().filter(|pod| {
            items(&pod["status"]["conditions"])
                .any(|c| c["type"] == "Ready" && c["status"] == "True")
        })
    }

    fn containers(&self) -> impl Iterator<Item = &Value> {
        self.pods.iter().flat_map(list_statuses)
    }

    fn containers_with_pods(&self) -> impl Iterator<Item = (&Value, &Value)> {
        self.pods.iter().flat_map(|pod| list_statuses(pod).map(move |status| (pod, status)))
    }

    /// Returns the number of ready Pods.
    pub fn count_ready_pods(&self) -> u64 {
        self.ready_pods().count() as u64
    }

    /// Returns whether all replicas are ready and, for a Deployment, up to date.
    pub fn is_ready(&self) -> bool {
        let status = &self.workload["status"];
        status["observedGeneration"] == self.workload["metadata"]["generation"]
            && self.count_ready_pods() >= self.replicas()
            && (self.workload["kind"] != "Deployment"
                || status["updatedReplicas"].as_u64().unwrap_or(0)
                    == status["replicas"].as_u64().unwrap_or(0))
    }

    /// Returns a number that grows as containers start and become ready.
    pub fn count_startup_steps(&self) -> usize {
        self.containers().filter(|container| container["state"]["waiting"].is_null()).count()
            + self.containers().filter(|container| container["ready"] == true).count()
    }

    /// Returns how often each container has been restarted.
    pub fn count_restarts(&self) -> Restarts {
        self.containers_with_pods().map(|(pod, status)| read_restarts(pod, status)).collect()
    }

    /// Returns the time that the probes of the running containers allow for their start.
    pub fn sum_probe_delays(&self) -> Duration {
        let running = list_containers(&self.workload).filter(|container| {
            self.containers().any(|it| it["name"] == container["name"] && is_running(it))
        });
        let seconds = running.map(|container| {
            let get = |probe: &str, field: &str| container[probe][field].as_u64().unwrap_or(0);
            let sum = |probe: &str, threshold: &str| {
                get(probe, "initialDelaySeconds")
                    + get(probe, "periodSeconds") * get(probe, threshold)
            };
            sum("startupProbe", "failureThreshold") + sum("readinessProbe", "successThreshold")
        });
        Duration::from_secs(seconds.fold(0, u64::saturating_add))
    }

    /// Returns an init container, other than a sidecar, that has started but not yet succeeded.
    pub fn find_unfinished_init_container(&self) -> Option<&str> {
        let specs = items(&self.workload["spec"]["template"]["spec"]["initContainers"]);
        let mut names = specs.filter(|it| it["restartPolicy"] != "Always").map(|it| &it["name"]);
        let found = names.find(|name| {
            self.containers().any(|status| {
                status["name"] == **name
                    && (is_running(status) || status["restartCount"] != 0)
                    && status["state"]["terminated"]["exitCode"] != 0
            })
        });
        found.map(text)
    }

    /// Returns whether no container has started recently.
    pub fn has_run_steadily(&self, now: Timestamp) -> bool {
        self.containers()
            .filter_map(|container| text(&container["state"]["running"]["startedAt"]).parse().ok())
            .all(|started| now.duration_since(started).unsigned_abs() >= SERVICE_STEADY_TIME)
    }

    /// Returns whether a container waits for a Secret or ConfigMap in its environment.
    pub fn lacks_configuration(&self) -> bool {
        self.containers().any(|c| c["state"]["waiting"]["reason"] == "CreateContainerConfigError")
    }

    /// Finds an object that a pending Pod needs and that is still absent. With `includes_keys`, a
    /// key that was reported as missing counts too.
    pub async fn find_missing_object(
        &self,
        client: &ApiClient,
        includes_keys: bool,
    ) -> Option<Blocker> {
        let pod = self.pods.iter().find(|pod| pod["status"]["phase"] == "Pending")?;
        let mut blockers = Vec::from_iter(startup::find_pod_blocker(&decode(pod).ok()?));
        for event in list_events(client, pod).await {
            blockers.extend(startup::find_event_blocker(&decode(&event).ok()?));
        }
        for blocker in blockers {
            let is_missing = match &blocker.cause {
                Cause::MissingObject { kind, name } => {
                    let plural = &*find_kind(kind)?.plural;
                    let path = core_path(pod, &format!("{plural}/{}", escape(name)));
                    client.get(&path).await.is_err_and(|failure| failure.is_not_found())
                }
                Cause::MissingKey { .. } => includes_keys,
                _ => false,
            };
            if is_missing {
                return Some(blocker);
            }
        }
        None
    }

    /// Returns a container that waits for its restart, and has had one `since` those counts.
    pub fn find_crash(&self, since: Option<&Restarts>) -> Option<Crash<'_>> {
        let find = |field: &'static str| {
            self.pods.iter().find_map(|pod| {
                items(&pod["status"][field]).find_map(|container| {
                    let is_waiting = container["state"]["waiting"].is_object();
                    let state = &container[if is_waiting { "lastState" } else { "state" }];
                    let terminated = state.get("terminated")?;
                    let is_crash = (field == "containerStatuses" || terminated["exitCode"] != 0)
                        && since.is_none_or(|since| has_restarted(pod, container, since));
                    is_crash.then(|| Crash {
                        container: text(&container["name"]),
                        pod,
                        terminated,
                        is_restarted: false,
                    })
                })
            })
        };
        find("initContainerStatuses").or_else(|| find("containerStatuses"))
    }

    /// Returns the last crash of a container that has been restarted `since` those counts.
    pub fn find_earlier_crash(&self, since: &Restarts) -> Option<Crash<'_>> {
        self.containers_with_pods().find_map(|(pod, status)| {
            let terminated = status["lastState"].get("terminated")?;
            let container = text(&status["name"]);
            let crash = Crash { container, pod, terminated, is_restarted: true };
            has_restarted(pod, status, since).then_some(crash)
        })
    }

    /// Says why the service is not ready, with the last lines of the container at fault.
    pub async fn explain(&self, client: &ApiClient) -> String {
        if let Some(crash) = self.find_crash(None) {
            return crash.describe(client).await;
        }
        let found =
            self.containers_with_pods().find(|(_, it)| is_running(it) && it["ready"] != true);
        if let Some((pod, status)) = found {
            let container = text(&status["name"]);
            let lines = format_lines(&read_last_lines(client, pod, container, false).await);
            let probe =
                decode(pod).ok().and_then(|pod| startup::describe_unpassed_probe(&pod, container));
            let problem = probe.unwrap_or("is not ready");
            let pod = name(pod);
            return format!("container {container} of pod/{pod} runs, but {problem}{lines}");
        }
        self.describe()
    }

    /// Says why the service is not ready.
    pub fn describe(&self) -> String {
        match self.pods.iter().flat_map(decode).flat_map(|pod| find_startup_problems(&pod)).next() {
            Some((_, problem)) => neutralize(&problem),
            None if self.is_ready() => "its Pods are not endpoints of their Service".into(),
            None => format!("{} of {} Pods are ready", self.count_ready_pods(), self.replicas()),
        }
    }

    /// Returns the Services that select the Pods, or none if the user may not list them.
    pub async fn list_service_names(&self, client: &ApiClient) -> Vec<String> {
        let labels = &self.workload["spec"]["template"]["metadata"]["labels"];
        let path = core_path(&self.workload, "services");
        let (services, _) = list(client, &path).await.unwrap_or_default();
        let selecting = services.iter().filter(|service| {
            service["spec"]["type"] != "ExternalName"
                && matches_selector(service, |key, value| labels[key] == *value)
        });
        selecting.map(|service| name(service).to_owned()).collect()
    }

    /// Returns whether a Service or a lasting volume leads to the Pods, or a probe watches them.
    pub async fn is_exposed(&self, client: &ApiClient) -> bool {
        let has_probe = |container: &Value| {
            container["readinessProbe"].is_object() || container["livenessProbe"].is_object()
        };
        list_containers(&self.workload).any(has_probe)
            || self.pods.iter().any(needs_time_to_stop)
            || !self.list_service_names(client).await.is_empty()
    }

    /// Returns `false` while a ready Pod is missing from the endpoints of one of its Services.
    pub async fn is_routable(&self, client: &ApiClient) -> bool {
        let namespace = text(&self.workload["metadata"]["namespace"]);
        let path = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
        for service in self.list_service_names(client).await {
            let selector = format!("kubernetes.io/service-name={service}");
            let path = append_query(&path, &[("labelSelector", &selector)]);
            let Ok((slices, _)) = list(client, &path).await else { continue };
            let is_endpoint = |pod: &Value| {
                slices.iter().flat_map(|slice| items(&slice["endpoints"])).any(|endpoint| {
                    endpoint["targetRef"]["name"] == name(pod)
                        && endpoint["conditions"]["ready"] != false
                })
            };
            // EndpointSlices cannot list a host whose address is a loopback address.
            if !self.ready_pods().all(|pod| pod["spec"]["hostNetwork"] == true || is_endpoint(pod))
            {
                return false;
            }
        }
        true
    }

    /// Returns whether the Events of a Pod show an unfinished image pull.
    pub async fn is_pulling(&self, client: &ApiClient) -> bool {
        for pod in self.pods.iter().filter(|pod| pod["status"]["phase"] == "Pending") {
            let events = list_events(client, pod).await;
            let containers = |reason: &'static str| {
                let matching = events.iter().filter(move |event| event["reason"] == reason);
                matching.map(|event| &event["involvedObject"]["fieldPath"])
            };
            if decode(pod).is_ok_and(|pod| find_startup_problems(&pod).is_empty())
                && containers("Pulling").any(|a| containers("Pulled").all(|b| a != b))
            {
                return true;
            }
        }
        false
    }
}

impl Crash<'_> {
    /// Returns how the container ended, followed by its last log lines.
    pub async fn describe(&self, client: &ApiClient) -> String {
        let Self { container, pod, terminated, is_restarted } = *self;
        let mut log = read_last_lines(client, pod, container, is_restarted).await;
        // The container may have restarted since its status was read.
        if log.is_empty() {
            log = read_last_lines(client, pod, container, !is_restarted).await;
        }
        format!(
            "container {container} of pod/{} exited with code {} ({}){}{}",
            name(pod),
            terminated["exitCode"],
            text(&terminated["reason"]),
            format_lines(text(&terminated["message"])),
            format_lines(&log)
        )
    }
}

/// Returns the end of a container's log, or nothing if it cannot be read.
async fn read_last_lines(
    client: &ApiClient,
    pod: &Value,
    container: &str,
    is_previous: bool,
) -> String {
    let query = [
        ("container", container),
        ("previous", &is_previous.to_string()),
        ("tailLines", &SERVICE_LOG_LINES.to_string()),
    ];
    let path = append_query(&format!("{}/log", pod_path(pod)), &query);
    let mut log = Vec::new();
    let reading = async {
        let stream = client.open_stream(&path).await.ok()?;
        stream.take(MAX_LOG_LINE_BYTES as u64).read_to_end(&mut log).await.ok()
    };
    let _ = tokio::time::timeout(WHY_LOG_TIMEOUT, reading).await;
    String::from_utf8_lossy(&log).into_owned()
}

fn format_lines(text: &str) -> String {
    String::from_iter(text.lines().map(|line| format!("\n  | {}", clean_log_line(line))))
}

fn read_restarts(pod: &Value, status: &Value) -> ((String, String), u64) {
    let key = (text(&pod["metadata"]["uid"]).into(), text(&status["name"]).into());
    (key, status["restartCount"].as_u64().unwrap_or(0))
}

fn has_restarted(pod: &Value, status: &Value, since: &Restarts) -> bool {
    let (key, count) = read_restarts(pod, status);
    count > since.get(&key).copied().unwrap_or(0)
}

fn list_statuses(pod: &Value) -> impl Iterator<Item = &Value> {
    let status = &pod["status"];
    items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]))
}

fn is_running(status: &Value) -> bool {
    status["state"]["running"].is_object()
}

/// Returns the Events of a Pod, or none if the user may not list them.
async fn list_events(client: &ApiClient, pod: &Value) -> Vec<Value> {
    let selector = format!("involvedObject.uid={}", text(&pod["metadata"]["uid"]));
    let path = append_query(&core_path(pod, "events"), &[("fieldSelector", &selector)]);
    list(client, &path).await.unwrap_or_default().0
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// Returns a path of the core API in the namespace of a stored object.
fn core_path(object: &Value, rest: &str) -> String {
    format!("/api/v1/namespaces/{}/{rest}", text(&object["metadata"]["namespace"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_status(name: &str, restarts: u64, state: &str) -> Value {
        let last = json!({"terminated": {"exitCode": 3}});
        json!({"name": name, "restartCount": restarts, "state": {state: {}}, "lastState": last})
    }

    /// Each Pod has a sidecar with five restarts, and a main container with these.
    fn build_state(replicas: &[(u64, &str)]) -> ServiceState {
        let pods = replicas.iter().zip(["a", "b"]).map(|(&(restarts, state), uid)| {
            json!({"metadata": {"uid": uid, "name": uid}, "status": {
                "initContainerStatuses": [build_status("sidecar", 5, "running")],
                "containerStatuses": [build_status("main", restarts, state)],
            }})
        });
        ServiceState::new(json!({"kind": "Deployment"}), pods.collect())
    }

    #[test]
    fn earlier_restarts_of_other_containers_hide_no_crash() {
        let before = build_state(&[(2, "running"), (0, "running")]);
        let since = before.count_restarts();
        assert!(before.find_earlier_crash(&since).is_none());
        let after = build_state(&[(2, "running"), (1, "running")]);
        let crash = after.find_earlier_crash(&since).unwrap();
        assert_eq!((name(crash.pod), crash.container), ("b", "main"));
    }

    #[test]
    fn a_replica_in_its_old_back_off_has_not_crashed_again() {
        let since = build_state(&[(3, "waiting"), (3, "waiting")]).count_restarts();
        let recovering = build_state(&[(4, "running"), (3, "waiting")]);
        assert!(recovering.find_crash(None).is_some());
        assert!(recovering.find_crash(Some(&since)).is_none());
        let broken = build_state(&[(3, "waiting"), (4, "waiting")]);
        assert_eq!(name(broken.find_crash(Some(&since)).unwrap().pod), "b");
    }

    #[test]
    fn a_bare_pod_is_sound_if_it_is_ready_or_has_succeeded() {
        for (phase, ready, expected) in [
            ("Running", "True", (true, false)),
            ("Running", "False", (false, false)),
            ("Succeeded", "False", (true, false)),
            ("Failed", "False", (false, true)),
        ] {
            let status =
                json!({"phase": phase, "conditions": [{"type": "Ready", "status": ready}]});
            let pod = json!({"kind": "Pod", "metadata": {"generation": 1}, "status": status});
            let state = ServiceState::new(pod.clone(), vec![pod]);
            assert_eq!((state.is_ready(), state.has_failed()), expected, "{phase}");
        }
    }

    #[test]
    fn quoted_lines_cannot_control_the_terminal() {
        let lines = format_lines("\x1b[31mred\x1b[0m\n\x1b[2Jgone");
        assert_eq!(lines, "\n  | red\n  | \\u{1b}[2Jgone");
    }
}
