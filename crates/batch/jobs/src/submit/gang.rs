//! Lets the members of a `--gang` Job find each other, through a port of the host or a Service.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, TcpListener},
    ops::Range,
};

use k8s_openapi::api::{batch::v1::Job, core::v1::Service};
use kube::ResourceExt;
use piecework_client::{
    path::{namespace_path, object_path},
    untyped::{ApiClient, Failure, watcher::list},
};
use piecework_reconcile::job::conditions::is_finished;
use serde_json::json;

use super::created::CreatedJob;
use crate::{
    command::gang::{PORT_VARIABLE, build_service, update_variable, uses_gang},
    object::{
        access::{find_variable, main_container},
        fields::{MANAGED_BY_LABEL, MANAGER, uses_host},
        requests::decode,
    },
};

/// Below torchrun's default, node ports and the kernel's ephemeral ports.
const HOST_PORTS: Range<u16> = 10_300..29_400;

/// Gives a `--host` gang a port that is free, and that no unfinished Job of its namespace has.
///
/// # Errors
///
/// Fails if the Jobs cannot be listed, or if no port is left.
pub async fn assign_port(client: &ApiClient, job: &mut Job) -> Result<(), Failure> {
    if !uses_gang(job) || !uses_host(job) {
        return Ok(());
    }
    let (others, _) =
        list(client, &namespace_path::<Job>(&job.namespace().unwrap_or_default())).await?;
    let others = others.iter().filter_map(|other| decode::<Job>(other).ok());
    let taken: BTreeSet<u16> =
        others.filter(|other| !is_finished(other)).filter_map(|other| find_port(&other)).collect();
    // Gangs of simultaneous commands, other users and other servers are not in that list. Starting
    // the search at an offset from the process ID makes a collision with them unlikely.
    let offset = std::process::id() as usize % HOST_PORTS.len();
    let mut ports = HOST_PORTS.skip(offset).chain(HOST_PORTS.take(offset));
    let is_free = |port: &u16| {
        !taken.contains(port) && TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()
    };
    let port = ports.find(is_free).ok_or_else(|| {
        Failure::usage("--gang found no free port on this host; use --image instead of --host")
    })?;
    update_variable(job, PORT_VARIABLE, port);
    Ok(())
}

fn find_port(job: &Job) -> Option<u16> {
    find_variable(main_container(job), PORT_VARIABLE)?.value.as_ref()?.parse().ok()
}

/// Creates the Service of a gang as a dependent of its Job. Does nothing for other Jobs.
///
/// # Errors
///
/// Fails if a request fails, or if an unrelated Service has the name.
pub async fn create_service(client: &ApiClient, created: &CreatedJob) -> Result<(), Failure> {
    let CreatedJob { object, uid, job, .. } = created;
    let Some(mut manifest) = build_service(job) else { return Ok(()) };
    manifest["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "batch/v1", "kind": "Job", "name": object.name, "uid": uid}]);
    let service: Service = decode(&manifest)?;
    let name = service.name_any();
    let path = object_path::<Service>(&object.namespace, &name);
    // An earlier Job of this name may have left its Service. It is replaced instead of reused,
    // because the garbage collector is about to delete it.
    let removal = match client.get(&path).await.and_then(|old| decode(&old)) {
        Ok(old) if is_same_gang(&old, &service) => client.delete(&path, &json!({})).await.map(drop),
        Ok(_) => Err(Failure::usage(format!(
            "--gang needs to create service/{name}, which exists; choose another --name"
        ))),
        Err(failure) => Err(failure),
    };
    match removal {
        Err(failure) if !failure.is_not_found() => Err(failure),
        _ => client.post(&namespace_path::<Service>(&object.namespace), &manifest).await.map(drop),
    }
}

/// Returns whether piecework created `old` for a Job of the same name as that of `new`.
fn is_same_gang(old: &Service, new: &Service) -> bool {
    let find_selector = |service: &Service| service.spec.as_ref()?.selector.clone();
    old.labels().get(MANAGED_BY_LABEL).is_some_and(|manager| manager == MANAGER)
        && find_selector(old) == find_selector(new)
}
