//! Rejects Jobs that the chosen server would run incorrectly or never, and adapts `--here` and
//! `--host` to its nodes.

use piecework_api::{
    backoff_curve,
    extensions::AGENT_ANNOTATIONS,
    items::RERUN_OF_ANNOTATION,
    node_labels::{HOST_IMAGE_LABEL, ROOT_UID_LABEL},
    quantity::Quantity,
};
use serde_json::Value;

use crate::{
    client::ApiClient,
    error::Failure,
    job::{self, Caller},
    watcher::list,
};

/// Checks `job` against the server. `caller` is set if the Job was built from this command line.
///
/// # Errors
///
/// Fails with the option that cannot be honoured, or if the server is unreachable.
pub async fn check(
    client: &ApiClient,
    job: &mut Value,
    caller: Option<&Caller>,
    is_ephemeral_server: bool,
) -> Result<(), Failure> {
    let version = client.get("/version").await?;
    if !version["gitVersion"].as_str().is_some_and(|version| version.contains("piecework")) {
        check_portable(job)?;
    }
    if !job::is_command_job(job) {
        return Ok(());
    }
    let caller = caller.filter(|_| job::uses_here(job));
    if caller.is_none() && !job::uses_host_image(job) && !is_ephemeral_server {
        return Ok(());
    }
    let mut nodes = match list(client, "/api/v1/nodes").await {
        Ok((nodes, _)) => nodes,
        // The node reports a forbidden host image when the Pod starts.
        Err(failure) if failure.code() == 403 && caller.is_none() => return Ok(()),
        Err(failure) if failure.code() == 403 => {
            return Err(Failure::usage(
                "--here needs permission to list nodes, to find this machine; ask for it, or use \
                 --mount and --workdir",
            ));
        }
        Err(failure) => return Err(failure),
    };
    if let (true, [node]) = (is_ephemeral_server, &nodes[..]) {
        check_capacity(job, node)?;
        if job::uses_here(job) {
            job::place_here(job, read_label(node, job::HOSTNAME_LABEL), (0, 0));
        }
    } else if let Some(caller) = caller {
        nodes = vec![place_on_local_node(job, nodes, caller)?];
    }
    if job::uses_host_image(job) {
        select_host_image_nodes(job, &nodes)?;
    }
    Ok(())
}

fn read_label<'a>(node: &'a Value, key: &str) -> &'a str {
    node["metadata"]["labels"][key].as_str().unwrap_or_default()
}

/// Rejects extensions on a server whose Job controller does not know them.
fn check_portable(job: &Value) -> Result<(), Failure> {
    /// Ignoring these does not change what runs.
    const ADVISORY: [&str; 3] =
        [backoff_curve::BASE_ANNOTATION, backoff_curve::CAP_ANNOTATION, RERUN_OF_ANNOTATION];
    if job["spec"]["managedBy"].as_str().is_some_and(|name| name.starts_with("piecework.dev/")) {
        return Ok(());
    }
    let ignored: Vec<&str> = job["metadata"]["annotations"]
        .as_object()
        .into_iter()
        .flat_map(|annotations| annotations.keys().map(String::as_str))
        .filter(|key| key.starts_with("piecework.dev/") && !ADVISORY.contains(key))
        // These only refine standard fields, which still apply.
        .filter(|key| !AGENT_ANNOTATIONS.contains(key))
        .map(|key| job::find_flag(key).filter(|_| job::is_command_job(job)).unwrap_or(key))
        .collect();
    if ignored.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "this is not a piecework server, so it would ignore {}; remove that, or choose another \
         server with --kubeconfig",
        ignored.join(", ")
    )))
}

fn check_capacity(job: &Value, node: &Value) -> Result<(), Failure> {
    let requests = &job["spec"]["template"]["spec"]["containers"][0]["resources"]["requests"];
    for (resource, flag) in [("cpu", "--cpus"), ("memory", "--memory")] {
        let [wanted, available] = [requests, &node["status"]["allocatable"]]
            .map(|amounts| amounts[resource].as_str().unwrap_or_default());
        if let (Ok(left), Ok(right)) = (Quantity::parse(wanted), Quantity::parse(available))
            && left.nano > right.nano
        {
            return Err(Failure::usage(format!(
                "{flag} {wanted} is more than this machine has; use at most {available}"
            )));
        }
    }
    Ok(())
}

/// Pins the Job to the node on the caller's machine, and returns that node.
fn place_on_local_node(
    job: &mut Value,
    nodes: Vec<Value>,
    caller: &Caller,
) -> Result<Value, Failure> {
    let (root_uid, node) = nodes
        .into_iter()
        .filter(|node| node["status"]["nodeInfo"]["bootID"] == *caller.boot_id)
        .filter_map(|node| Some((read_label(&node, ROOT_UID_LABEL).parse::<u32>().ok()?, node)))
        .min_by_key(|(_, node)| node["metadata"]["name"] != *caller.hostname)
        .ok_or_else(|| {
            Failure::usage(
                "--here needs a node on this machine, but the server has none; use `piecework \
                 run`, or --mount with a directory that its nodes share",
            )
        })?;
    let user = match root_uid {
        0 => (caller.uid, caller.gid),
        uid if uid == caller.uid => (0, 0),
        uid => {
            return Err(Failure::usage(format!(
                "--here cannot write files as you, because the node runs without root as user \
                 {uid}; use `piecework run`"
            )));
        }
    };
    job::place_here(job, read_label(&node, job::HOSTNAME_LABEL), user);
    Ok(node)
}

fn select_host_image_nodes(job: &mut Value, nodes: &[Value]) -> Result<(), Failure> {
    if !nodes.iter().any(|node| read_label(node, HOST_IMAGE_LABEL) == "true") {
        return Err(Failure::usage(
            "--host is not allowed on this server; use --image, or start the server with \
             --allow-host-image",
        ));
    }
    job["spec"]["template"]["spec"]["nodeSelector"][HOST_IMAGE_LABEL] = "true".into();
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::job::tests::build_job;

    #[test]
    fn names_options_that_kubernetes_would_ignore() {
        check_portable(&build_job("--image i --array 0-9 --retries 2 --timeout 1m -- a {}"))
            .unwrap();
        let error = check_portable(&build_job("--image i --array 1-9 --batch 2 --after b -- a"))
            .unwrap_err();
        assert!(
            ["--array", "--batch", "--after"].iter().all(|flag| error.to_string().contains(flag))
        );
    }

    #[test]
    fn here_runs_as_the_user_that_maps_to_the_caller() {
        let caller = Caller { uid: 1000, boot_id: "local".into(), ..Caller::default() };
        for (boot_id, root_uid, expected) in [
            ("local", "0", Some(1000)),
            ("local", "1000", Some(0)),
            ("local", "1001", None),
            ("remote", "0", None),
        ] {
            let node = json!({
                "metadata": {"labels": {ROOT_UID_LABEL: root_uid}},
                "status": {"nodeInfo": {"bootID": boot_id}},
            });
            let mut job = json!({});
            let placed = place_on_local_node(&mut job, vec![node], &caller);
            let user = job["spec"]["template"]["spec"]["securityContext"]["runAsUser"].as_u64();
            assert_eq!((placed.is_ok(), user), (expected.is_some(), expected));
        }
    }
}
