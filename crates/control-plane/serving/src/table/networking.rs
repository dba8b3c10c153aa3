//! Table output for Ingresses, IngressClasses and NetworkPolicies.

use jiff::Timestamp;
use piecework_api::{meta, selector::LabelSelector};
use piecework_json::{Value, json};

use super::{AGE, NAME, NONE, Printer, build_age_cell, text_or};

pub(super) const INGRESS: Printer = Printer::new(
    &[
        NAME,
        ("Class", "string", false, "The name of the IngressClass."),
        ("Hosts", "string", false, "The hosts that the rules match."),
        ("Address", "string", false, "The addresses of the load balancer."),
        ("Ports", "string", false, "The ports that the Ingress uses."),
        AGE,
    ],
    format_ingress,
);

fn format_ingress(object: &Value, now: Timestamp) -> Vec<Value> {
    let spec = &object["spec"];
    let hosts = join_fields(&spec["rules"], &["host"]);
    vec![
        json!(meta::name(object)),
        json!(text_or(&spec["ingressClassName"], NONE)),
        json!(if hosts.is_empty() { "*" } else { hosts.as_str() }),
        json!(join_fields(&object["status"]["loadBalancer"]["ingress"], &["ip", "hostname"])),
        json!(if spec["tls"].is_null() { "80" } else { "80, 443" }),
        build_age_cell(object, now),
    ]
}

/// Joins the first of `fields` that each item has.
fn join_fields(list: &Value, fields: &[&str]) -> String {
    let items = list.as_array().into_iter().flatten();
    let values = items.filter_map(|item| fields.iter().find_map(|field| item[*field].as_str()));
    values.collect::<Vec<_>>().join(",")
}

pub(super) const INGRESS_CLASS: Printer = Printer::new(
    &[
        NAME,
        ("Controller", "string", false, "The controller that implements the class."),
        ("Parameters", "string", false, "The object that configures the controller."),
        AGE,
    ],
    format_ingress_class,
);

fn format_ingress_class(object: &Value, now: Timestamp) -> Vec<Value> {
    let parameters = &object["spec"]["parameters"];
    let reference = parameters["kind"].as_str().zip(parameters["name"].as_str());
    vec![
        json!(meta::name(object)),
        json!(text_or(&object["spec"]["controller"], NONE)),
        json!(reference.map_or_else(|| NONE.to_owned(), |(kind, name)| format!("{kind}/{name}"))),
        build_age_cell(object, now),
    ]
}

pub(super) const NETWORK_POLICY: Printer = Printer::new(
    &[NAME, ("Pod-Selector", "string", false, "The Pods to which the policy applies."), AGE],
    format_network_policy,
);

fn format_network_policy(object: &Value, now: Timestamp) -> Vec<Value> {
    let selector = LabelSelector::from_object(&object["spec"]["podSelector"])
        .ok()
        .filter(|selector| !selector.is_empty())
        .map_or_else(|| NONE.to_owned(), |selector| selector.to_string());
    vec![json!(meta::name(object)), json!(selector), build_age_cell(object, now)]
}
