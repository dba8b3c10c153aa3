//! Describes Pods.

use serde_json::Value;

use super::{
    job::join_labels,
    template::{LivePod, describe_containers, describe_resources, format_tolerations},
    text::{Description, controlled_by, format_time, scalar},
    volumes::describe_volumes,
};

/// Writes a Pod's fields in kubectl's order.
pub fn describe_pod(pod: &Value, out: &mut Description) {
    let (metadata, spec, status) = (&pod["metadata"], &pod["spec"], &pod["status"]);
    out.line(0, "Name", scalar(&metadata["name"]));
    out.line(0, "Namespace", scalar(&metadata["namespace"]));
    if let Some(priority) = spec["priority"].as_i64() {
        out.line(0, "Priority", priority.to_string());
    }
    out.line(0, "Service Account", or_none(scalar(&spec["serviceAccountName"])));
    let node = match (scalar(&spec["nodeName"]), scalar(&status["hostIP"])) {
        (node, _) if node.is_empty() => "<none>".into(),
        (node, ip) => format!("{node}/{ip}"),
    };
    out.line(0, "Node", node);
    if !status["startTime"].is_null() {
        out.line(0, "Start Time", format_time(&status["startTime"]));
    }
    out.map(0, "Labels", &metadata["labels"]);
    out.annotations(0, &metadata["annotations"]);
    if metadata["deletionTimestamp"].is_string()
        && !status["phase"].as_str().is_some_and(piecework_api::pod::is_terminal_phase)
    {
        out.line(
            0,
            "Status",
            format!("Terminating (since {})", format_time(&metadata["deletionTimestamp"])),
        );
        if let Some(seconds) = metadata["deletionGracePeriodSeconds"].as_i64() {
            out.line(0, "Termination Grace Period", format!("{seconds}s"));
        }
    } else {
        out.line(0, "Status", scalar(&status["phase"]));
    }
    for (title, field) in [("Reason", "reason"), ("Message", "message")] {
        if !scalar(&status[field]).is_empty() {
            out.line(0, title, scalar(&status[field]));
        }
    }
    out.line(0, "IP", scalar(&status["podIP"]));
    describe_addresses(status, out);
    if let Some(owner) = controlled_by(pod) {
        out.line(0, "Controlled By", owner);
    }
    if spec["resources"].is_object() {
        out.raw(0, "Resources:");
        describe_resources(1, &spec["resources"], out);
    }
    for (title, field, statuses) in [
        ("Init Containers", "initContainers", "initContainerStatuses"),
        ("Containers", "containers", "containerStatuses"),
        ("Ephemeral Containers", "ephemeralContainers", "ephemeralContainerStatuses"),
    ] {
        if spec[field].as_array().is_some_and(|list| !list.is_empty()) {
            describe_containers(
                0,
                title,
                &spec[field],
                Some(LivePod { metadata, statuses: &status[statuses] }),
                out,
            );
        }
    }
    describe_conditions(status, out);
    describe_volumes(0, &spec["volumes"], out);
    out.line(0, "QoS Class", scalar(&status["qosClass"]));
    out.line(0, "Node-Selectors", join_labels(&spec["nodeSelector"]));
    out.entries(0, "Tolerations", format_tolerations(&spec["tolerations"]));
}

fn describe_addresses(status: &Value, out: &mut Description) {
    let addresses: Vec<String> =
        status["podIPs"].as_array().into_iter().flatten().map(|ip| scalar(&ip["ip"])).collect();
    if addresses.is_empty() {
        out.line(0, "IPs", "<none>");
    } else {
        out.raw(0, "IPs:");
        for address in addresses {
            out.line(1, "IP", address);
        }
    }
}

fn describe_conditions(status: &Value, out: &mut Description) {
    let conditions: Vec<&Value> = status["conditions"].as_array().into_iter().flatten().collect();
    if !conditions.is_empty() {
        out.raw(0, "Conditions:");
        out.raw(1, "Type\tStatus");
        for condition in conditions {
            // kubectl also prints a space before the tab.
            out.raw(
                1,
                &format!("{} \t{}", scalar(&condition["type"]), scalar(&condition["status"])),
            );
        }
    }
}

fn or_none(text: String) -> String {
    if text.is_empty() { "<none>".into() } else { text }
}
