//! The default of `-j` on a running server, whose nodes need not resemble the client's machine.

use k8s_openapi::api::{batch::v1::Job, core::v1::Node};
use piecework_api::quantity::Quantity;
use piecework_client::{
    path::cluster_path,
    untyped::{ApiClient, Failure},
};

use crate::{
    access::{job_spec, job_spec_mut, pod_spec},
    build::spec::CommandSpec,
    requests::list_typed,
};

/// For Kubernetes, whose nodes serve others too, and for a server whose nodes are unknown.
const FALLBACK: i32 = 8;

/// Gives a command without `-j` one item for each CPU of the server's nodes. A command that is
/// pinned to the caller's machine keeps that machine's number.
pub async fn apply(client: &ApiClient, job: &mut Job) -> Result<(), Failure> {
    let is_default = CommandSpec::from_job(job)
        .is_ok_and(|options| options.execution.parallelism.is_none() && options.gang.is_none());
    let items = job_spec(job).completions.unwrap_or(1);
    if !is_default || items <= 1 || pod_spec(job).node_selector.is_some() {
        return Ok(());
    }
    let nodes = match client.is_piecework().await? {
        true => list_typed::<Node>(client, &cluster_path::<Node>()).await.unwrap_or_default(),
        false => Vec::new(),
    };
    let cpus = nodes.iter().filter_map(|node| count_cpus(node)).reduce(i32::saturating_add);
    job_spec_mut(job).parallelism = Some(cpus.unwrap_or(FALLBACK).clamp(1, items));
    Ok(())
}

/// Returns `None` if the node takes no Pods.
fn count_cpus(node: &Node) -> Option<i32> {
    let status = node.status.as_ref()?;
    let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
    let mut conditions = status.conditions.iter().flatten();
    if is_cordoned || !conditions.any(|found| found.type_ == "Ready" && found.status == "True") {
        return None;
    }
    Quantity::parse(&status.allocatable.as_ref()?.get("cpu")?.0).ok()?.value().try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use axum::{Router, routing::get};
    use piecework_client::untyped::Silent;
    use serde_json::json;

    use piecework_api::version::GIT_VERSION;

    use super::*;
    use crate::{
        build::{command::build, sources::Source},
        caller::Caller,
    };

    #[tokio::test]
    async fn follows_the_ready_nodes_of_a_piecework_server() {
        let node = |cpus: &str, ready: &str| {
            let conditions = json!([{"type": "Ready", "status": ready}]);
            json!({"status": {"allocatable": {"cpu": cpus}, "conditions": conditions}})
        };
        let nodes = [node("16", "True"), node("4", "True"), node("64", "Unknown")];
        for (version, nodes, given, expected) in [
            (GIT_VERSION, &nodes[..], None, 20),
            (GIT_VERSION, &nodes[..], Some(2), 2),
            (GIT_VERSION, &[], None, FALLBACK),
            ("v1.34.3", &nodes[..], None, FALLBACK),
        ] {
            let list = json!({"apiVersion": "v1", "kind": "NodeList", "items": nodes});
            let [version, nodes] = [json!({"gitVersion": version}), list]
                .map(|body| get(move || ready(body.to_string())));
            let router: Router =
                Router::new().route("/version", version).route("/api/v1/nodes", nodes);
            let client = ApiClient::new(kube::Client::new(router, "default"), Silent);
            let sources = vec![Source::Array("0-99".parse().unwrap())];
            let mut options =
                CommandSpec { image: Some("a".into()), sources, ..Default::default() };
            options.execution.parallelism = given;
            let caller = Caller { cpus: 3, ..Caller::default() };
            let (_, mut job) = build(&options, None, &caller, [0; 5]).unwrap();
            apply(&client, &mut job).await.unwrap();
            assert_eq!(job_spec(&job).parallelism, Some(expected));
        }
    }
}
