//! Finds the Pods that address each other, and so must fit on the machine together.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::Job;
use piecework_api::gang;
use piecework_batch_api::extensions::JobExtensions;
use piecework_jobs::object::manifest::read_job;
use serde_json::{Value, json};

use super::{admission::encode, template::Template};
use crate::{
    fields::{get_name, get_namespace, matches_selector},
    limits::MAX_CHECKED_REPLICAS,
    services::hosts::list_settings,
};

/// Gives templates that address each other the same `group`, and raises their `replicas` to their
/// parallelism. `objects` are the stored objects of the run.
pub fn link(templates: &mut [Template], objects: &[&Value]) {
    for template in templates.iter_mut() {
        if template.owner["spec"]["completionMode"] == "Indexed"
            && get_subdomain(template).is_some()
        {
            require_all_pods(template);
        }
    }
    for service in objects.iter().filter(|object| object["kind"] == "Service") {
        for (client, server) in find_connections(templates, service, objects) {
            // Even independent clients could take all the room before their server starts.
            require_all_pods(&mut templates[client]);
            require_all_pods(&mut templates[server]);
            let old = templates[client].group;
            let new = templates[server].group;
            templates.iter_mut().filter(|each| each.group == old).for_each(|each| each.group = new);
        }
    }
}

/// Returns the indexes of each client and server of `service` that both run to completion.
fn find_connections(
    templates: &[Template],
    service: &Value,
    objects: &[&Value],
) -> BTreeSet<(usize, usize)> {
    let name = get_name(service);
    let is_member = |template: &Template| get_subdomain(template) == Some(name);
    // The Jobs of a chart often have the same labels as its Deployment.
    let has_resident = templates.iter().any(|each| each.is_resident && selects(service, each));
    let finite = || templates.iter().enumerate().filter(|(_, each)| !each.is_resident);
    let servers = Vec::from_iter(
        finite().filter(|(_, each)| selects(service, each) && (!has_resident || is_member(each))),
    );
    let mut connections = BTreeSet::new();
    for (index, client) in finite().filter(|_| !servers.is_empty()) {
        if is_member(client) || mentions(client, name, objects) {
            let running = servers.iter().filter(|(_, server)| {
                server.stage == client.stage
                    && !follows(templates, client, server)
                    && !follows(templates, server, client)
            });
            connections.extend(running.map(|(server, _)| (index, *server)));
        }
    }
    connections
}

fn get_subdomain(template: &Template) -> Option<&str> {
    template.pod.spec.as_ref()?.subdomain.as_deref().filter(|name| !name.is_empty())
}

fn selects(service: &Value, template: &Template) -> bool {
    let label = |key: &str| template.pod.metadata.labels.as_ref()?.get(key).map(String::as_str);
    get_namespace(service, "") == template.namespace()
        && matches_selector(service, |key, value| label(key) == value.as_str())
}

/// Any use of the name counts, except for a script, because a missed connection is a deadlock.
fn mentions(template: &Template, service: &str, objects: &[&Value]) -> bool {
    let workload = json!({"spec": {"template": encode(&template.pod)}});
    let prefix = service.to_uppercase().replace('-', "_");
    let is_variable = |word: &str| {
        word.strip_prefix(prefix.as_str())
            .is_some_and(|rest| rest == "_SERVICE_HOST" || rest.starts_with("_PORT_"))
    };
    list_settings(&workload, template.namespace(), objects).iter().any(|text| {
        let text = text.replace("\\n", " ");
        text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c))
            .filter(|word| !word.ends_with(".py") && !word.ends_with(".sh"))
            .flat_map(|word| word.split('.'))
            .any(|word| word.trim_start_matches('-') == service || is_variable(word))
    })
}

/// Returns whether a chain of dependencies leads from `later` to `earlier`.
fn follows(templates: &[Template], later: &Template, earlier: &Template) -> bool {
    let mut pending = vec![later];
    let mut seen = BTreeSet::new();
    while let Some(template) = pending.pop() {
        let Some(job) = read_job(&template.owner) else { continue };
        for dependency in JobExtensions::from_job(&job).dependencies {
            let named = templates.iter().filter(|each| dependency.name == get_name(&each.owner));
            pending.extend(named.filter(|each| seen.insert(each.document)));
        }
    }
    seen.contains(&earlier.document)
}

/// A gang keeps the minimum that it declares.
fn require_all_pods(template: &mut Template) {
    if let Some(Job { spec: Some(spec), .. }) = read_job(&template.owner)
        && gang::min_count(&spec).is_none()
    {
        let count = spec.parallelism.unwrap_or(1).min(spec.completions.unwrap_or(i32::MAX));
        template.replicas = count.clamp(1, MAX_CHECKED_REPLICAS as i32) as usize;
    }
}
