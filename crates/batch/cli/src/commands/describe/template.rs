//! Describes Pod templates and containers.

use serde_json::Value;

use super::{
    environment::describe_environment,
    probes::describe_probes,
    text::{Description, format_scalar, format_time, iter_list, to_sorted_pairs},
    volumes::describe_volumes,
};
use crate::output::table::format_labels;

/// Writes the `Pod Template` section.
pub fn describe_template(template: &Value, out: &mut Description) {
    let spec = &template["spec"];
    out.write_line(0, "Pod Template:");
    out.write_map(1, "Labels", &template["metadata"]["labels"]);
    if template["metadata"]["annotations"].as_object().is_some_and(|a| !a.is_empty()) {
        out.write_annotations(1, &template["metadata"]["annotations"]);
    }
    if let Some(account) = spec["serviceAccountName"].as_str().filter(|name| !name.is_empty()) {
        out.write_field(1, "Service Account", account);
    }
    if spec["initContainers"].as_array().is_some_and(|c| !c.is_empty()) {
        describe_containers(1, "Init Containers", &spec["initContainers"], None, out);
    }
    describe_containers(1, "Containers", &spec["containers"], None, out);
    describe_volumes(1, &spec["volumes"], out);
    if let Some(class) = spec["priorityClassName"].as_str().filter(|name| !name.is_empty()) {
        out.write_field(1, "Priority Class Name", class);
    }
    out.write_field(1, "Node-Selectors", format_labels(&spec["nodeSelector"]));
    out.write_list(1, "Tolerations", format_tolerations(&spec["tolerations"]));
}

/// Returns the indent of a container or volume name. kubectl uses two or three spaces for names and
/// always four for their fields.
pub fn name_indent(depth: usize) -> &'static str {
    if depth == 0 { "  " } else { "   " }
}

/// Data that is available for a Pod but not for a template.
#[derive(Clone, Copy)]
pub struct LivePod<'a> {
    pub metadata: &'a Value,
    /// The container statuses.
    pub statuses: &'a Value,
}

/// Writes a list of containers under `title`, with their statuses if `live` is set.
pub fn describe_containers(
    depth: usize,
    title: &str,
    containers: &Value,
    live: Option<LivePod<'_>>,
    out: &mut Description,
) {
    out.write_line(depth, &format!("{title}:"));
    for container in iter_list(containers) {
        out.write_line(0, &format!("{}{}:", name_indent(depth), format_scalar(&container["name"])));
        let mut fields = Description::default();
        // A container has no status until a node picks up the Pod.
        let status = live.and_then(|pod| {
            pod.statuses.as_array()?.iter().find(|status| status["name"] == container["name"])
        });
        describe_container(container, status, live.map(|pod| pod.metadata), &mut fields);
        for line in fields.finish().lines() {
            out.write_line(2, line);
        }
    }
}

fn describe_container(
    container: &Value,
    status: Option<&Value>,
    pod: Option<&Value>,
    out: &mut Description,
) {
    if let Some(status) = status {
        out.write_field(0, "Container ID", format_scalar(&status["containerID"]));
    }
    out.write_field(0, "Image", format_scalar(&container["image"]));
    if let Some(status) = status {
        out.write_field(0, "Image ID", format_scalar(&status["imageID"]));
    }
    describe_ports(container, out);
    for (title, field) in [("Command", "command"), ("Args", "args")] {
        let arguments: Vec<&Value> = iter_list(&container[field]).collect();
        if !arguments.is_empty() {
            out.write_line(0, &format!("{title}:"));
            for argument in arguments {
                for line in format_scalar(argument).lines() {
                    out.write_line(1, line);
                }
            }
        }
    }
    if let Some(status) = status {
        describe_state("State", &status["state"], out);
        if status["lastState"].as_object().is_some_and(|s| !s.is_empty()) {
            describe_state("Last State", &status["lastState"], out);
        }
        out.write_field(0, "Ready", if status["ready"] == true { "True" } else { "False" });
        out.write_field(
            0,
            "Restart Count",
            status["restartCount"].as_i64().unwrap_or(0).to_string(),
        );
    }
    describe_resources(0, &container["resources"], out);
    describe_probes(container, out);
    describe_environment(container, pod, out);
    describe_mounts(container, out);
}

/// Writes the limits and requests of a container or Pod.
pub fn describe_resources(depth: usize, resources: &Value, out: &mut Description) {
    for (title, field) in [("Limits", "limits"), ("Requests", "requests")] {
        let amounts = to_sorted_pairs(&resources[field]);
        if !amounts.is_empty() {
            out.write_line(depth, &format!("{title}:"));
            for (name, amount) in amounts {
                out.write_field(depth + 1, &name, amount);
            }
        }
    }
}

fn describe_ports(container: &Value, out: &mut Description) {
    let ports = container["ports"].as_array().filter(|p| !p.is_empty());
    let format_ports = |field: &str| -> Vec<String> {
        let protocol = |p: &Value| p["protocol"].as_str().unwrap_or("TCP").to_string();
        ports
            .into_iter()
            .flatten()
            .map(|p| format!("{}/{}", p[field].as_i64().unwrap_or(0), protocol(p)))
            .collect()
    };
    match ports {
        None => {
            out.write_field(0, "Port", "<none>");
            out.write_field(0, "Host Port", "<none>");
        }
        Some(list) => {
            let plural = if list.len() > 1 { "s" } else { "" };
            out.write_field(0, &format!("Port{plural}"), format_ports("containerPort").join(", "));
            out.write_field(0, &format!("Host Port{plural}"), format_ports("hostPort").join(", "));
        }
    }
}

fn describe_mounts(container: &Value, out: &mut Description) {
    let mut mounts: Vec<&Value> = iter_list(&container["volumeMounts"]).collect();
    mounts.sort_by_key(|mount| format_scalar(&mount["mountPath"]));
    let lines: Vec<String> = mounts
        .into_iter()
        .map(|mount| {
            let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
            let path =
                mount["subPath"].as_str().map(|p| format!(",path=\"{p}\"")).unwrap_or_default();
            format!(
                "{} from {} ({mode}{path})",
                format_scalar(&mount["mountPath"]),
                format_scalar(&mount["name"])
            )
        })
        .collect();
    out.write_section("Mounts", lines);
}

fn describe_state(title: &str, state: &Value, out: &mut Description) {
    if state["running"].is_object() {
        out.write_field(0, title, "Running");
        out.write_field(1, "Started", format_time(&state["running"]["startedAt"]));
    } else if state["terminated"].is_object() {
        let terminated = &state["terminated"];
        out.write_field(0, title, "Terminated");
        if !format_scalar(&terminated["reason"]).is_empty() {
            out.write_field(1, "Reason", format_scalar(&terminated["reason"]));
        }
        if !format_scalar(&terminated["message"]).is_empty() {
            out.write_field(
                1,
                "Message",
                format_scalar(&terminated["message"]).trim_end().replace('\n', " "),
            );
        }
        out.write_field(1, "Exit Code", terminated["exitCode"].as_i64().unwrap_or(0).to_string());
        if let Some(signal) = terminated["signal"].as_i64().filter(|s| *s > 0) {
            out.write_field(1, "Signal", signal.to_string());
        }
        out.write_field(1, "Started", format_time(&terminated["startedAt"]));
        out.write_field(1, "Finished", format_time(&terminated["finishedAt"]));
    } else {
        out.write_field(0, title, "Waiting");
        if !format_scalar(&state["waiting"]["reason"]).is_empty() {
            out.write_field(1, "Reason", format_scalar(&state["waiting"]["reason"]));
        }
    }
}

/// Formats each toleration as `key=value:Effect op=Exists for 300s`, in sorted order.
pub fn format_tolerations(list: &Value) -> Vec<String> {
    let mut lines: Vec<String> = iter_list(list)
        .map(|toleration| {
            let mut line = format_scalar(&toleration["key"]);
            for (separator, field) in [("=", "value"), (":", "effect")] {
                let text = format_scalar(&toleration[field]);
                if !text.is_empty() {
                    line = format!("{line}{separator}{text}");
                }
            }
            if toleration["operator"] == "Exists" {
                line = format!("{line} op=Exists").trim_start().to_string();
            }
            if let Some(seconds) = toleration["tolerationSeconds"].as_i64() {
                line = format!("{line} for {seconds}s");
            }
            line
        })
        .collect();
    lines.sort();
    lines
}
