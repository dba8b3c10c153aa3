//! Serves `GET /containerLogs/NAMESPACE/POD/CONTAINER`.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::{
    body::Body,
    extract::{Path, Query as UrlQuery, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use piecework_batch_api::attempts::find_main_container;
use piecework_logs::{Format, OFFSET_RECORD};
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval_at},
};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};

use super::state::{ServerState, list_attempts};
use crate::{
    batch::journal::live::LiveItem,
    limits::{LOG_CHUNKS_QUEUED, LOG_HEARTBEAT_PERIOD},
    logs::{
        options::LogQuery,
        selection::{self, LogUnavailable},
        stream::send_log,
    },
    resolve::container::build_container_id,
    worker::exit,
};

/// A record without content. It lets piecework's readers tell a quiet container from a dead
/// connection.
const HEARTBEAT: &str = "1970-01-01T00:00:00.000000000Z stdout P \n";

pub(super) async fn serve_container_logs(
    State(state): State<ServerState>,
    Path((namespace, pod, container)): Path<(String, String, String)>,
    UrlQuery(query): UrlQuery<LogQuery>,
) -> Response {
    match open(&state, &namespace, &pod, &container, &query).await {
        Ok(body) => ([(header::CONTENT_TYPE, "text/plain")], body).into_response(),
        Err(error) => {
            let code =
                StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            (code, error.message).into_response()
        }
    }
}

async fn open(
    state: &ServerState,
    namespace: &str,
    name: &str,
    container: &str,
    query: &LogQuery,
) -> Result<Body, LogUnavailable> {
    let missing = || LogUnavailable { code: 404, message: format!("pods {name:?} not found") };
    let options = query
        .to_options(state.context.clock.real_now())
        .map_err(|error| LogUnavailable { code: 422, message: error.to_string() })?;
    let (restart, index) = query
        .parse_attempt()
        .map_err(|error| LogUnavailable { code: 400, message: error.to_string() })?;
    let pod = match query.wait {
        true => state.wait_for_start(namespace, name, container, restart.unwrap_or(0)).await,
        false => state.get_pod(namespace, name).await,
    };
    let pod = pod.ok_or_else(missing)?;
    let directory = state.context.paths.container_logs(&pod, container);
    let files = list_attempts(&directory).await;
    // The Pod may have changed since the client decided that its attempt is the previous one.
    let has_requested = restart.is_some_and(|requested| files.contains(&requested));
    let previous = query.wants_previous() && !has_requested;
    let selected = selection::select_attempt(&pod, container, previous, &files)?;
    let attempt = match restart {
        Some(requested) if has_requested => requested,
        Some(requested) if requested < selected => {
            return Err(LogUnavailable {
                code: 404,
                message: format!("the log of attempt {requested} is no longer available"),
            });
        }
        _ => selected,
    };
    let path = state.context.paths.log(&pod, container, attempt);
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let id = build_container_id(uid, container, attempt);
    let mut item = None;
    if let Some(index) = index {
        // The cache drops the annotations of a finished Pod, so only its files show a journal.
        let main = find_main_container(&pod);
        if attempt == 0 && main.is_some_and(|main| main.name == container) {
            let directory = state.context.paths.batch(uid);
            let LogQuery { offset, consume, .. } = *query;
            let open = move || LiveItem::open(&directory, index, offset, consume).ok();
            item = tokio::task::spawn_blocking(open).await.ok().flatten();
        }
        if item.is_none() {
            let message = format!("the journal of pod {name:?} has no item {index}");
            return Err(LogUnavailable { code: 404, message });
        }
    }
    let needs_heartbeat =
        options.follow && options.format == Format::Stored && options.limit_bytes.is_none();
    let state = state.clone();
    let (sender, receiver) = mpsc::channel(LOG_CHUNKS_QUEUED);
    if item.is_none() && options.offset > 0 {
        // The channel is still empty.
        let _ = sender.try_send(Ok(OFFSET_RECORD.into()));
    }
    tokio::spawn(async move {
        // Distinguishes a container exit from other reasons for the log to end.
        let has_exited = AtomicBool::new(false);
        let exited = async {
            // Also resolves for a container unknown to the runtime, which cannot write any more.
            exit::wait(&state.context, &id).await;
            has_exited.store(true, Ordering::Relaxed);
        };
        let sent = match item {
            Some(item) => item.send(&options, exited, &sender).await,
            None => send_log(&path, &options, &state.retention_budget, exited, &sender).await,
        };
        match sent {
            Ok(()) if has_exited.load(Ordering::Relaxed) && !sender.is_closed() => {
                state.wait_for_exit_status(&pod, &id).await
            }
            Ok(()) => {}
            // The client may have disconnected.
            Err(error) => drop(sender.send(Err(error)).await),
        }
    });
    let chunks = ReceiverStream::new(receiver);
    if !needs_heartbeat {
        return Ok(Body::from_stream(chunks));
    }
    let mut interval = interval_at(Instant::now() + LOG_HEARTBEAT_PERIOD, LOG_HEARTBEAT_PERIOD);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let chunks = chunks.timeout_repeating(interval);
    Ok(Body::from_stream(chunks.map(|chunk| chunk.unwrap_or(Ok(HEARTBEAT.into())))))
}
