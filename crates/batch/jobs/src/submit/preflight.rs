//! Rejects Jobs that the chosen server would run incorrectly or never, and adapts commands to its
//! nodes and their namespace.

use std::{fs, path::Path};

use k8s_openapi::api::{
    batch::v1::Job,
    core::v1::{LimitRange, Node},
};
use kube::ResourceExt;
use piecework_api::node_labels::{HOST_PROCESSES_LABEL, ROOT_UID_LABEL, UNENFORCED_LIMITS_LABEL};
use piecework_batch_api::{attempts::is_command, items::waits_for_records, transfer::find_bucket};
use piecework_client::{
    path::{cluster_path, namespace_path},
    untyped::{ApiClient, Failure, format_warning, watcher::list},
};

use super::{capacity::find_shortage, host_nodes, namespace_policy::NamespacePolicy, shell_probe};
use crate::{
    command::{
        build,
        caller::{Caller, UnixUser},
        cpus::Cpus,
        portability,
        sources::Source,
        spec::CommandSpec,
    },
    history::HistoryClient,
    object::{
        access::{main_container, main_container_mut, pod_spec},
        fields,
        requests::{decode, list_typed},
    },
    results::source::ensure_readable,
    submit::{plan::JobOrigin, request::SubmitRequest},
};

pub(super) const HOST_REFUSED: &str = "--host is not allowed on this server; use --image, or start \
    the server with --allow-host-processes";

/// Returns whether a LimitRange has the effect of `--cpus` on the Job's Pods.
async fn has_default_cpu_limit(client: &ApiClient, job: &Job) -> bool {
    let namespace = job.namespace().unwrap_or_default();
    let path = namespace_path::<LimitRange>(&namespace);
    let ranges = list_typed::<LimitRange>(client, &path).await.unwrap_or_default();
    let limits = ranges.iter().flat_map(|range| &range.spec).flat_map(|spec| &spec.limits);
    limits.flat_map(|limit| &limit.default).any(|default| default.contains_key("cpu"))
}

/// Checks `job` against the server, and returns any warning. `caller` is set if the Job is to run
/// on this machine's node whatever its template says. `sources` are the options that gave its items.
///
/// # Errors
///
/// Fails with the option that cannot be honoured, or if the server is unreachable.
pub async fn check(
    client: &ApiClient,
    job: &mut Job,
    caller: Option<&Caller>,
    is_ephemeral_server: bool,
    origin: JobOrigin,
    sources: &[Source],
    is_only_checked: bool,
) -> Result<Option<String>, Failure> {
    let is_piecework = client.is_piecework().await?;
    if is_piecework {
        portability::restore(job);
    } else if find_bucket(job).is_some() {
        portability::translate(job, sources, client.reporter())?;
    } else {
        if origin == JobOrigin::Options {
            portability::request_checksum(job);
        }
        portability::translate(job, sources, client.reporter())?;
        if is_command(&job.metadata) {
            client.inform(portability::MERGED_STREAMS_NOTE);
        }
    }
    if is_piecework {
        crate::submit::image::pin_import(client, job).await?;
    } else {
        crate::submit::image::pin_registry_tag(client, job).await;
    }
    let policy = if is_command(&job.metadata) && !is_ephemeral_server {
        NamespacePolicy::fetch(client, job, is_piecework).await?
    } else {
        NamespacePolicy::UNRESTRICTED
    };
    policy.apply(job, client.reporter())?;
    // Pods whose request is above the namespace's default limit would be refused.
    if CommandSpec::from_job(job).is_ok_and(|options| options.takes_default_cpu())
        && has_default_cpu_limit(client, job).await
    {
        Cpus::Zero.apply(main_container_mut(job), 0);
    }
    // The probe is a real Job.
    if let Some(plain) = portability::build_without_shell(job).filter(|_| !is_only_checked)
        && shell_probe::lacks_shell(client, job).await
    {
        *job = plain;
    }
    let flag = [(fields::uses_host(job), "--host"), (fields::uses_here(job), "--here")]
        .into_iter()
        .find_map(|(is_used, flag)| is_used.then_some(flag));
    let local = caller.zip(flag);
    if !is_command(&job.metadata) || (local.is_none() && !is_ephemeral_server) {
        return Ok(None);
    }
    let (nodes, _) = list(client, &cluster_path::<Node>()).await.map_err(|failure| match flag {
        Some(flag) if failure.code() == 403 => Failure::usage(format!(
            "{flag} needs permission to list nodes, to find this machine; ask for it, or use \
             --image with --mount and --workdir"
        )),
        _ => failure,
    })?;
    let mut nodes: Vec<Node> = nodes.iter().map(decode).collect::<Result<_, _>>()?;
    let node = match local {
        Some((caller, _)) if host_nodes::runs_anywhere(job) && !is_ephemeral_server => {
            match host_nodes::restrict_nodes(
                job,
                nodes,
                caller,
                policy.has_account,
                client.reporter(),
            )? {
                Some(node) => node,
                None => return Ok(None),
            }
        }
        Some((caller, flag)) => pin_to_local_node(job, nodes, caller, flag)?,
        None => nodes.pop().unwrap_or_default(),
    };
    if is_ephemeral_server {
        if let Some((option, available)) = find_shortage(job, &node) {
            return Err(Failure::usage(format!(
                "{option} is more than this machine or allocation has; use at most {available}"
            )));
        }
        check_mounts(job)?;
    }
    if let Some(caller) = caller.filter(|_| policy.has_account && fields::uses_here(job)) {
        // The node adds the account's groups. Their numbers mean other groups in the container.
        build::set_user(job, &UnixUser { groups: Vec::new(), ..caller.user });
    }
    let allows_host = policy.has_account || read_label(&node, HOST_PROCESSES_LABEL) == "true";
    if fields::uses_host(job) && !allows_host {
        return Err(Failure::usage(HOST_REFUSED));
    }
    Ok(describe_unenforced_limits(job, &node))
}

/// Returns whether the user has yet to see a warning of [`check`], and notes that they now have.
pub fn record_warning(request: &SubmitRequest, warning: &str) -> bool {
    let Some(file) = &request.warning_file else { return true };
    let is_new = !fs::read_to_string(file).is_ok_and(|last| last == warning);
    if is_new {
        // If this fails, the warning is only repeated.
        let _ = fs::write(file, warning);
    }
    is_new
}

/// Checks that a command's results can be read, before it runs in vain.
///
/// # Errors
///
/// Fails if the user may not read them, or if the archive of a temporary server is unusable.
pub async fn check_history(
    client: &ApiClient,
    job: &Job,
    request: &SubmitRequest,
) -> Result<(), Failure> {
    if request.detach || !waits_for_records(job) {
        return Ok(());
    }
    let Some(history) = HistoryClient::discover(client).await? else {
        return ensure_readable(None, job);
    };
    let Err(failure) = history.find(&job.namespace().unwrap_or_default(), &job.name_any()).await
    else {
        return Ok(());
    };
    let advice = match failure.code() {
        403 => "ask for permission to get jobrecords and their subresources",
        _ if request.is_ephemeral_server => "repair it, or use --no-history",
        // On a running server, the items wait until the history works again.
        _ => return Ok(()),
    };
    Err(Failure::usage(format!("a command's results need the history: {failure}; {advice}")))
}

pub(super) fn read_label<'a>(node: &'a Node, key: &str) -> &'a str {
    node.labels().get(key).map_or("", String::as_str)
}

pub(super) fn find_boot_id(node: &Node) -> Option<&str> {
    Some(&node.status.as_ref()?.node_info.as_ref()?.boot_id)
}

/// Pins the Job to the node on the caller's machine, and returns that node.
fn pin_to_local_node(
    job: &mut Job,
    nodes: Vec<Node>,
    caller: &Caller,
    flag: &str,
) -> Result<Node, Failure> {
    let (root_uid, node) = nodes
        .into_iter()
        .filter(|node| find_boot_id(node) == Some(&caller.boot_id))
        .filter_map(|node| Some((read_label(&node, ROOT_UID_LABEL).parse::<u32>().ok()?, node)))
        .min_by_key(|(_, node)| node.name_any() != caller.hostname)
        .ok_or_else(|| {
            Failure::usage(format!(
                "{flag} needs a node on this machine, but the server has none; use `piecework \
                 run`, send the directory with --upload, or use --host --shared-dir if the nodes \
                 have it",
            ))
        })?;
    let user = match root_uid {
        0 => &caller.user,
        uid if uid == caller.user.uid => &UnixUser::default(),
        uid => {
            return Err(Failure::usage(format!(
                "{flag} cannot write files as you, because the node runs without root as user \
                 {uid}; use `piecework run`"
            )));
        }
    };
    // A host process has the caller's real IDs on any node.
    if !fields::uses_host(job) {
        build::set_user(job, user);
    }
    build::select_node(job, read_label(&node, fields::HOSTNAME_LABEL));
    Ok(node)
}

fn check_mounts(job: &Job) -> Result<(), Failure> {
    let volumes = pod_spec(job).volumes.iter().flatten();
    for path in volumes.filter_map(|volume| Some(&volume.host_path.as_ref()?.path)) {
        Path::new(path).metadata().map_err(|error| {
            Failure::usage(format!("cannot mount {path}: {error}; create it first"))
        })?;
    }
    Ok(())
}

fn describe_unenforced_limits(job: &Job, node: &Node) -> Option<String> {
    let limits = main_container(job).resources.as_ref()?.limits.as_ref()?;
    // A container sees only its own devices even without a cgroup.
    let has_devices = fields::uses_host(job) && limits.keys().any(|name| name.contains('/'));
    let effects =
        read_label(node, UNENFORCED_LIMITS_LABEL).split('.').filter_map(|name| match name {
            "cpu" if limits.contains_key(name) => Some("--cpus is not enforced"),
            "memory" if limits.contains_key(name) => {
                Some("--memory is checked by sampling, which can miss a short peak")
            }
            "devices" if has_devices => Some("--gpus is not enforced"),
            _ => None,
        });
    let effects = Vec::from_iter(effects).join("; ");
    (!effects.is_empty()).then(|| {
        format_warning(format!(
            "the node may not use cgroups, so {effects}; requests still decide how many items run \
             at once"
        ))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn here_runs_as_the_user_that_maps_to_the_caller() {
        let caller = Caller {
            user: UnixUser { uid: 1000, ..UnixUser::default() },
            boot_id: "local".into(),
            ..Caller::default()
        };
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
            let mut job = Job::default();
            let placed =
                pin_to_local_node(&mut job, vec![decode(&node).unwrap()], &caller, "--here");
            let user =
                pod_spec(&job).security_context.as_ref().and_then(|context| context.run_as_user);
            assert_eq!((placed.is_ok(), user), (expected.is_some(), expected));
        }
    }
}
