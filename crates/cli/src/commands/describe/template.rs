//! The Pod template of a Job and the containers of a Pod. In: a template or a Pod with status. Out: lines. Never: labels of the owner.

use super::{
    environment::environment,
    job::joined,
    probes::probes,
    text::{Text, pairs, scalar, time},
    volumes::volumes,
};
use serde_json::Value;

pub fn template(template: &Value, out: &mut Text) {
    let spec = &template["spec"];
    out.raw(0, "Pod Template:");
    out.map(1, "Labels", &template["metadata"]["labels"]);
    if template["metadata"]["annotations"].as_object().is_some_and(|a| !a.is_empty()) {
        out.annotations(1, &template["metadata"]["annotations"]);
    }
    if let Some(account) = spec["serviceAccountName"].as_str().filter(|name| !name.is_empty()) {
        out.line(1, "Service Account", account);
    }
    if spec["initContainers"].as_array().is_some_and(|c| !c.is_empty()) {
        containers(1, "Init Containers", &spec["initContainers"], None, out);
    }
    containers(1, "Containers", &spec["containers"], None, out);
    volumes(1, &spec["volumes"], out);
    if let Some(class) = spec["priorityClassName"].as_str().filter(|name| !name.is_empty()) {
        out.line(1, "Priority Class Name", class);
    }
    out.line(1, "Node-Selectors", joined(&spec["nodeSelector"]));
    out.entries(1, "Tolerations", tolerations(&spec["tolerations"]));
}

/// kubectl sets names of containers and volumes off by two or three spaces, their fields always by four.
pub fn name_indent(depth: usize) -> &'static str {
    if depth == 0 { "  " } else { "   " }
}

/// What a Pod has beyond its template.
#[derive(Clone, Copy)]
pub struct Live<'a> {
    pub metadata: &'a Value,
    /// Of the containers, for state and restarts.
    pub statuses: &'a Value,
}

pub fn containers(depth: usize, title: &str, containers: &Value, live: Option<Live<'_>>, out: &mut Text) {
    out.raw(depth, &format!("{title}:"));
    for container in containers.as_array().into_iter().flatten() {
        out.raw(0, &format!("{}{}:", name_indent(depth), scalar(&container["name"])));
        let mut fields = Text::default();
        // One that no node has looked at has no status, and nothing is said of it.
        let status = live.and_then(|pod| pod.statuses.as_array()?.iter().find(|status| status["name"] == container["name"]));
        fields_of(container, status, live.map(|pod| pod.metadata), &mut fields);
        for line in fields.finish().lines() {
            out.raw(2, line);
        }
    }
}

fn fields_of(container: &Value, status: Option<&Value>, pod: Option<&Value>, out: &mut Text) {
    if let Some(status) = status {
        out.line(0, "Container ID", scalar(&status["containerID"]));
    }
    out.line(0, "Image", scalar(&container["image"]));
    if let Some(status) = status {
        out.line(0, "Image ID", scalar(&status["imageID"]));
    }
    ports(container, out);
    for (title, field) in [("Command", "command"), ("Args", "args")] {
        let words: Vec<&Value> = container[field].as_array().into_iter().flatten().collect();
        if !words.is_empty() {
            out.raw(0, &format!("{title}:"));
            for word in words {
                for line in scalar(word).lines() {
                    out.raw(1, line);
                }
            }
        }
    }
    if let Some(status) = status {
        state("State", &status["state"], out);
        if status["lastState"].as_object().is_some_and(|s| !s.is_empty()) {
            state("Last State", &status["lastState"], out);
        }
        out.line(0, "Ready", if status["ready"] == true { "True" } else { "False" });
        out.line(0, "Restart Count", status["restartCount"].as_i64().unwrap_or(0).to_string());
    }
    amounts(0, &container["resources"], out);
    probes(container, out);
    environment(container, pod, out);
    mounts(container, out);
}

/// Limits and requests, of a container or of a whole Pod.
pub fn amounts(depth: usize, resources: &Value, out: &mut Text) {
    for (title, field) in [("Limits", "limits"), ("Requests", "requests")] {
        let amounts = pairs(&resources[field]);
        if !amounts.is_empty() {
            out.raw(depth, &format!("{title}:"));
            for (name, amount) in amounts {
                out.line(depth + 1, &name, amount);
            }
        }
    }
}

fn ports(container: &Value, out: &mut Text) {
    let ports = container["ports"].as_array().filter(|p| !p.is_empty());
    let port = |field: &str| -> Vec<String> {
        let protocol = |p: &Value| p["protocol"].as_str().unwrap_or("TCP").to_string();
        ports.into_iter().flatten().map(|p| format!("{}/{}", p[field].as_i64().unwrap_or(0), protocol(p))).collect()
    };
    match ports {
        None => {
            out.line(0, "Port", "<none>");
            out.line(0, "Host Port", "<none>");
        }
        Some(list) => {
            let plural = if list.len() > 1 { "s" } else { "" };
            out.line(0, &format!("Port{plural}"), port("containerPort").join(", "));
            out.line(0, &format!("Host Port{plural}"), port("hostPort").join(", "));
        }
    }
}

fn mounts(container: &Value, out: &mut Text) {
    let mut mounts: Vec<&Value> = container["volumeMounts"].as_array().into_iter().flatten().collect();
    mounts.sort_by_key(|mount| scalar(&mount["mountPath"]));
    let lines: Vec<String> = mounts
        .into_iter()
        .map(|mount| {
            let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
            let path = mount["subPath"].as_str().map(|p| format!(",path=\"{p}\"")).unwrap_or_default();
            format!("{} from {} ({mode}{path})", scalar(&mount["mountPath"]), scalar(&mount["name"]))
        })
        .collect();
    out.below("Mounts", lines);
}

fn state(title: &str, state: &Value, out: &mut Text) {
    if state["running"].is_object() {
        out.line(0, title, "Running");
        out.line(1, "Started", time(&state["running"]["startedAt"]));
    } else if state["terminated"].is_object() {
        let ended = &state["terminated"];
        out.line(0, title, "Terminated");
        if !scalar(&ended["reason"]).is_empty() {
            out.line(1, "Reason", scalar(&ended["reason"]));
        }
        if !scalar(&ended["message"]).is_empty() {
            out.line(1, "Message", scalar(&ended["message"]).trim_end().replace('\n', " "));
        }
        out.line(1, "Exit Code", ended["exitCode"].as_i64().unwrap_or(0).to_string());
        if let Some(signal) = ended["signal"].as_i64().filter(|s| *s > 0) {
            out.line(1, "Signal", signal.to_string());
        }
        out.line(1, "Started", time(&ended["startedAt"]));
        out.line(1, "Finished", time(&ended["finishedAt"]));
    } else {
        out.line(0, title, "Waiting");
        if !scalar(&state["waiting"]["reason"]).is_empty() {
            out.line(1, "Reason", scalar(&state["waiting"]["reason"]));
        }
    }
}

/// `key=value:Effect op=Exists for 300s`.
pub fn tolerations(list: &Value) -> Vec<String> {
    let mut lines: Vec<String> = list
        .as_array()
        .into_iter()
        .flatten()
        .map(|toleration| {
            let mut line = scalar(&toleration["key"]);
            for (before, field) in [("=", "value"), (":", "effect")] {
                let text = scalar(&toleration[field]);
                if !text.is_empty() {
                    line = format!("{line}{before}{text}");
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
