//! Describes Pods.

use serde_json::Value;

use super::{
    template::{LivePod, describe_containers, describe_resources, format_tolerations},
    text::{Description, format_controller, format_scalar, format_time, iter_list},
    volumes::describe_volumes,
};
use crate::output::table::format_labels;

/// Writes a Pod's fields in kubectl's order.
pub fn describe_pod(pod: &Value, out: &mut Description) {
    let metadata = &pod["metadata"];
    let spec = &pod["spec"];
    let status = &pod["status"];
    out.write_field(0, "Name", format_scalar(&metadata["name"]));
    out.write_field(0, "Namespace", format_scalar(&metadata["namespace"]));
    if let Some(priority) = spec["priority"].as_i64() {
        out.write_field(0, "Priority", priority.to_string());
    }
    out.write_field(0, "Service Account", or_none(format_scalar(&spec["serviceAccountName"])));
    let node = match (format_scalar(&spec["nodeName"]), format_scalar(&status["hostIP"])) {
        (node, _) if node.is_empty() => "<none>".into(),
        (node, ip) => format!("{node}/{ip}"),
    };
    out.write_field(0, "Node", node);
    if !status["startTime"].is_null() {
        out.write_field(0, "Start Time", format_time(&status["startTime"]));
    }
    out.write_map(0, "Labels", &metadata["labels"]);
    out.write_annotations(0, &metadata["annotations"]);
    if metadata["deletionTimestamp"].is_string()
        && !status["phase"].as_str().is_some_and(piecework_api::pod::is_terminal_phase)
    {
        out.write_field(
            0,
            "Status",
            format!("Terminating (since {})", format_time(&metadata["deletionTimestamp"])),
        );
        if let Some(seconds) = metadata["deletionGracePeriodSeconds"].as_i64() {
            out.write_field(0, "Termination Grace Period", format!("{seconds}s"));
        }
    } else {
        out.write_field(0, "Status", format_scalar(&status["phase"]));
    }
    for (title, field) in [("Reason", "reason"), ("Message", "message")] {
        if !format_scalar(&status[field]).is_empty() {
            out.write_field(0, title, format_scalar(&status[field]));
        }
    }
    out.write_field(0, "IP", format_scalar(&status["podIP"]));
    describe_addresses(status, out);
    if let Some(owner) = format_controller(pod) {
        out.write_field(0, "Controlled By", owner);
    }
    if spec["resources"].is_object() {
        out.write_line(0, "Resources:");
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
    out.write_field(0, "QoS Class", format_scalar(&status["qosClass"]));
    out.write_field(0, "Node-Selectors", format_labels(&spec["nodeSelector"]));
    out.write_list(0, "Tolerations", format_tolerations(&spec["tolerations"]));
}

fn describe_addresses(status: &Value, out: &mut Description) {
    let addresses: Vec<String> =
        iter_list(&status["podIPs"]).map(|ip| format_scalar(&ip["ip"])).collect();
    if addresses.is_empty() {
        out.write_field(0, "IPs", "<none>");
    } else {
        out.write_line(0, "IPs:");
        for address in addresses {
            out.write_field(1, "IP", address);
        }
    }
}

fn describe_conditions(status: &Value, out: &mut Description) {
    let conditions: Vec<&Value> = iter_list(&status["conditions"]).collect();
    if !conditions.is_empty() {
        out.write_line(0, "Conditions:");
        out.write_line(1, "Type\tStatus");
        for condition in conditions {
            // kubectl also prints a space before the tab.
            out.write_line(
                1,
                &format!(
                    "{} \t{}",
                    format_scalar(&condition["type"]),
                    format_scalar(&condition["status"])
                ),
            );
        }
    }
}

fn or_none(text: String) -> String {
    if text.is_empty() { "<none>".into() } else { text }
}
