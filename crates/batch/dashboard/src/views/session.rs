//! Who the user is and what they may do.

use std::collections::BTreeSet;

use axum::{
    Json,
    extract::{Path, State},
};
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::Namespace;
use piecework_batch_api::history;
use piecework_client::{
    path::cluster_path,
    untyped::{ApiClient, Failure},
};
use piecework_jobs::{
    history::HistoryClient,
    object::{authorship::read_user, requests::list_typed},
};
use serde::Serialize;
use serde_json::json;

use crate::{ApiError, Gateway, Mode};

/// The number of recent records whose namespaces are offered without a server.
const MAX_SCANNED_RECORDS: usize = 500;
const JOBS: (&str, &str) = ("batch", "jobs");
const CRON_JOBS: (&str, &str) = ("batch", "cronjobs");

/// GET /session
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct Session {
    mode: Mode,
    server: String,
    user: String,
    version: &'static str,
    default_namespace: String,
    /// Only the default one if the user cannot list namespaces.
    namespaces: BTreeSet<String>,
    /// The user cannot read the Jobs or the history of all namespaces.
    confined: bool,
}

/// GET /namespaces/NAMESPACE/permissions
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(crate) struct Permissions {
    suspend: bool,
    resume: bool,
    scale: bool,
    cancel: bool,
    delete: bool,
    rerun: bool,
    submit: bool,
    trigger: bool,
    suspend_cron_job: bool,
}

pub(super) async fn get_session(State(gateway): State<Gateway>) -> Result<Json<Session>, ApiError> {
    let client = gateway.api();
    let all_namespaces = cluster_path::<Namespace>();
    let (user, list) =
        tokio::join!(read_user(&client), list_typed::<Namespace>(&client, &all_namespaces));
    let user = ignore_refusal(user)?;
    let list = ignore_refusal(list)?;
    let mut namespaces = BTreeSet::from([gateway.default_namespace.clone()]);
    if gateway.mode == Mode::History {
        namespaces.extend(list_archived_namespaces(&client).await.unwrap_or_default());
    } else {
        namespaces.extend(list.iter().filter_map(|namespace| namespace.metadata.name.clone()));
    }
    let confined = gateway.mode == Mode::Server && is_confined(&gateway).await?;
    Ok(Json(Session {
        confined,
        mode: gateway.mode,
        server: gateway.server,
        user: user.username.unwrap_or_else(|| "unknown".into()),
        version: env!("CARGO_PKG_VERSION"),
        default_namespace: gateway.default_namespace,
        namespaces,
    }))
}

async fn is_confined(gateway: &Gateway) -> Result<bool, Failure> {
    let (jobs, records) = tokio::try_join!(
        is_allowed(gateway, "", "list", JOBS),
        is_allowed(gateway, "", "list", (history::GROUP, history::RESOURCE)),
    )?;
    Ok(!jobs || (!records && HistoryClient::discover(&gateway.api()).await?.is_some()))
}

fn ignore_refusal<T: Default>(result: Result<T, Failure>) -> Result<T, Failure> {
    match result {
        Err(failure) if matches!(failure.code(), 403..=405) => Ok(T::default()),
        result => result,
    }
}

/// Without a server, there are no Namespace objects.
async fn list_archived_namespaces(client: &ApiClient) -> Result<Vec<String>, Failure> {
    let Some(history) = HistoryClient::discover(client).await? else { return Ok(Vec::new()) };
    let records = history.list(None, "", "").take(MAX_SCANNED_RECORDS);
    records.map_ok(|record| record.metadata.namespace).try_collect().await
}

/// The result only decides which buttons are enabled. The API server authorizes each action.
pub(super) async fn get_permissions(
    State(gateway): State<Gateway>,
    Path(namespace): Path<String>,
) -> Result<Json<Permissions>, ApiError> {
    let (create, patch, delete, get_cron_job, patch_cron_job) = tokio::try_join!(
        is_allowed(&gateway, &namespace, "create", JOBS),
        is_allowed(&gateway, &namespace, "patch", JOBS),
        is_allowed(&gateway, &namespace, "delete", JOBS),
        is_allowed(&gateway, &namespace, "get", CRON_JOBS),
        is_allowed(&gateway, &namespace, "patch", CRON_JOBS),
    )?;
    let can_start = gateway.mode.check_new_work().is_ok();
    Ok(Json(Permissions {
        suspend: patch,
        resume: patch,
        scale: patch,
        cancel: patch,
        delete,
        rerun: can_start && create,
        submit: can_start && create,
        trigger: can_start && create && get_cron_job,
        suspend_cron_job: can_start && patch_cron_job,
    }))
}

/// Asks the server about a permission. An empty namespace means all.
pub(super) async fn is_allowed(
    gateway: &Gateway,
    namespace: &str,
    verb: &str,
    (group, resource): (&str, &str),
) -> Result<bool, Failure> {
    if gateway.mode.check_writable().is_err() {
        return Ok(false);
    }
    let attributes =
        json!({"namespace": namespace, "verb": verb, "group": group, "resource": resource});
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": attributes},
    });
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    Ok(gateway.api().post(path, &review).await?["status"]["allowed"] == true)
}
