//! Table output for Pods (spec/jobs.md 10.3; spec/api.md 5).

use jiff::Timestamp;
use piecework_api::meta;
use piecework_json::{Value, json};

use super::{AGE, Column, NAME, NONE, build_age_cell, format_age, parse_time, text_or};

pub(super) const COLUMNS: &[Column] = &[
    NAME,
    ("Ready", "string", false, "The aggregate readiness state of this pod for accepting traffic."),
    ("Status", "string", false, "The aggregate status of the containers in this pod."),
    (
        "Restarts",
        "string",
        false,
        "The number of times the containers in this pod have been restarted and when the last \
         container in this pod has restarted.",
    ),
    AGE,
    ("IP", "string", true, "io.k8s.api.core.v1.PodStatus#podIP"),
    ("Node", "string", true, "io.k8s.api.core.v1.PodSpec#nodeName"),
    ("Nominated Node", "string", true, "io.k8s.api.core.v1.PodStatus#nominatedNodeName"),
    ("Readiness Gates", "string", true, "io.k8s.api.core.v1.PodSpec#readinessGates"),
];

pub(super) fn build_cells(pod: &Value, now: Timestamp) -> Vec<Value> {
    let spec = &pod["spec"];
    let status = &pod["status"];
    let summary = PodSummary::from_pod(pod);
    let gates = spec["readinessGates"].as_array().filter(|gates| !gates.is_empty());
    vec![
        json!(meta::name(pod)),
        json!(format!("{}/{}", summary.ready, summary.total)),
        json!(summary.reason),
        json!(format_restarts(&summary, now)),
        build_age_cell(pod, now),
        json!(text_or(&status["podIPs"][0]["ip"], text_or(&status["podIP"], NONE))),
        json!(text_or(&spec["nodeName"], NONE)),
        json!(text_or(&status["nominatedNodeName"], NONE)),
        json!(gates.map_or_else(|| NONE.to_owned(), |gates| format_readiness_gates(gates, status))),
    ]
}

/// Returns the row condition that lets kubectl hide finished Pods.
pub(super) fn build_row_conditions(pod: &Value) -> Option<Value> {
    let phase =
        pod["status"]["phase"].as_str().filter(|phase| matches!(*phase, "Succeeded" | "Failed"))?;
    let message = if phase == "Succeeded" {
        "The pod has completed successfully."
    } else {
        "The pod failed."
    };
    Some(json!([{"type": "Completed", "status": "True", "reason": phase, "message": message}]))
}

fn format_restarts(summary: &PodSummary, now: Timestamp) -> String {
    let Restarts { count, last } = &summary.restarts;
    match last {
        Some(time) if *count > 0 => format!("{count} ({} ago)", format_age(time, now)),
        _ => count.to_string(),
    }
}

fn format_readiness_gates(gates: &[Value], status: &Value) -> String {
    let conditions = status["conditions"].as_array();
    let passed = gates.iter().filter(|gate| {
        conditions.is_some_and(|list| {
            list.iter().any(|c| c["type"] == gate["conditionType"] && c["status"] == "True")
        })
    });
    format!("{}/{}", passed.count(), gates.len())
}

struct PodSummary {
    reason: String,
    ready: usize,
    total: usize,
    /// Restarts of init containers during initialization, and of app containers and sidecars
    /// afterwards.
    restarts: Restarts,
}

#[derive(Default)]
struct Restarts {
    count: i64,
    last: Option<Value>,
}

impl Restarts {
    fn add(&mut self, container: &Value) {
        self.count += container["restartCount"].as_i64().unwrap_or(0);
        let finished = &container["lastState"]["terminated"]["finishedAt"];
        let newer = match (&self.last, parse_time(finished)) {
            (_, None) => false,
            (None, Some(_)) => true,
            (Some(latest), Some(time)) => parse_time(latest).is_none_or(|latest| latest < time),
        };
        if newer {
            self.last = Some(finished.clone());
        }
    }
}

impl PodSummary {
    fn from_pod(pod: &Value) -> Self {
        let spec = &pod["spec"];
        let status = &pod["status"];
        let mut summary = PodSummary {
            reason: text_or(&status["reason"], text_or(&status["phase"], "")).to_owned(),
            ready: 0,
            total: spec["containers"].as_array().map_or(0, Vec::len),
            restarts: Restarts::default(),
        };
        if has_condition(status, "PodScheduled", |c| c["reason"] == "SchedulingGated") {
            summary.reason = "SchedulingGated".into();
        }
        let mut sidecars = Restarts::default();
        let initialising = summary.add_init_containers(spec, status, &mut sidecars);
        if !initialising || has_condition(status, "Initialized", |c| c["status"] == "True") {
            summary.restarts = sidecars;
            summary.add_containers(status);
        }
        if meta::is_deleting(pod) {
            if status["reason"] == "NodeLost" {
                summary.reason = "Unknown".into();
            } else if !piecework_api::pod::is_terminal_json(pod) {
                summary.reason = "Terminating".into();
            }
        }
        summary
    }

    /// Adds the init container statuses. Returns true and sets the reason if one has not finished.
    fn add_init_containers(
        &mut self,
        spec: &Value,
        status: &Value,
        sidecars: &mut Restarts,
    ) -> bool {
        let declared = spec["initContainers"].as_array().map_or(&[] as &[Value], Vec::as_slice);
        let names_sidecar = |name: &Value| {
            declared.iter().any(|c| c["name"] == *name && c["restartPolicy"] == "Always")
        };
        self.total += declared.iter().filter(|c| c["restartPolicy"] == "Always").count();
        let mut unfinished = None;
        for (index, container) in
            status["initContainerStatuses"].as_array().into_iter().flatten().enumerate()
        {
            self.restarts.add(container);
            let is_sidecar = names_sidecar(&container["name"]);
            if is_sidecar {
                sidecars.add(container);
                self.ready += usize::from(container["ready"] == true);
            }
            let terminated = &container["state"]["terminated"];
            if unfinished.is_some()
                || terminated["exitCode"] == 0
                || (is_sidecar && container["started"] == true)
            {
                continue;
            }
            let waiting = text_or(&container["state"]["waiting"]["reason"], "");
            unfinished = Some(if !terminated.is_null() {
                match text_or(&terminated["reason"], "") {
                    "" => format!("Init:{}", format_exit(terminated)),
                    reason => format!("Init:{reason}"),
                }
            } else if !waiting.is_empty() && waiting != "PodInitializing" {
                format!("Init:{waiting}")
            } else {
                format!("Init:{index}/{}", declared.len())
            });
        }
        match unfinished {
            Some(reason) => {
                self.reason = reason;
                true
            }
            None => false,
        }
    }

    /// Adds the app container statuses. The first container with a reason wins, except that
    /// `Completed` never hides a failure.
    fn add_containers(&mut self, status: &Value) {
        let mut running = false;
        let mut failed = None;
        for container in status["containerStatuses"].as_array().into_iter().flatten().rev() {
            self.restarts.add(container);
            let state = &container["state"];
            if !state["running"].is_null() {
                running = true;
                if container["ready"] == true {
                    self.ready += 1;
                }
            }
            let waiting = text_or(&state["waiting"]["reason"], "");
            if !waiting.is_empty() {
                self.reason = waiting.to_owned();
            } else if !state["terminated"].is_null() {
                self.reason = match text_or(&state["terminated"]["reason"], "") {
                    "" => format_exit(&state["terminated"]),
                    reason => reason.to_owned(),
                };
                if state["terminated"]["exitCode"].as_i64().is_some_and(|code| code != 0) {
                    failed = Some(self.reason.clone());
                }
            }
        }
        if self.reason == "Completed" {
            let ready = has_condition(status, "Ready", |c| c["status"] == "True");
            match failed {
                _ if running && ready => self.reason = "Running".into(),
                Some(reason) => self.reason = reason,
                None if running => self.reason = "NotReady".into(),
                None => {}
            }
        }
    }
}

fn format_exit(terminated: &Value) -> String {
    match terminated["signal"].as_i64() {
        Some(signal) if signal != 0 => format!("Signal:{signal}"),
        _ => format!("ExitCode:{}", terminated["exitCode"].as_i64().unwrap_or(0)),
    }
}

fn has_condition(status: &Value, kind: &str, test: impl Fn(&Value) -> bool) -> bool {
    status["conditions"]
        .as_array()
        .is_some_and(|list| list.iter().any(|c| c["type"] == kind && test(c)))
}
