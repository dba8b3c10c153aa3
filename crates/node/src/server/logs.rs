//! Serves `GET /containerLogs/NAMESPACE/POD/CONTAINER`.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::Body;
use axum::extract::{Path, Query as UrlQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::state::{Logs, attempts};
use crate::limits::LOG_CHUNKS_QUEUED;
use crate::logs::options::Query;
use crate::logs::selection::{self, NoLog};
use crate::logs::stream::send_log;
use crate::resolve::container::container_id;
use crate::worker::exit;

pub(super) async fn container_logs(
    State(logs): State<Logs>,
    Path((namespace, pod, container)): Path<(String, String, String)>,
    UrlQuery(query): UrlQuery<Query>,
) -> Response {
    match open(&logs, &namespace, &pod, &container, &query).await {
        Ok(body) => ([(header::CONTENT_TYPE, "text/plain")], body).into_response(),
        Err(refused) => {
            let code = StatusCode::from_u16(refused.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            (code, refused.message).into_response()
        }
    }
}

async fn open(logs: &Logs, namespace: &str, name: &str, container: &str, query: &Query) -> Result<Body, NoLog> {
    let missing = || NoLog { code: 404, message: format!("pods {name:?} not found") };
    let pod = logs.pod(namespace, name).await.ok_or_else(missing)?;
    let options = query.options(logs.context.clock.now()).map_err(|message| NoLog { code: 422, message })?;
    let directory = logs.context.paths.container_logs(&pod, container);
    let files = attempts(&directory).await;
    let usual = selection::attempt(&pod, container, query.wants_previous(), &files)?;
    let attempt = match query.attempt {
        Some(named) if files.contains(&named) => named,
        Some(named) if named < usual => return Err(NoLog { code: 404, message: format!("the log of run {named} is not kept") }),
        _ => usual,
    };
    let path = logs.context.paths.log(&pod, container, attempt);
    let id = container_id(pod.metadata.uid.as_deref().unwrap_or_default(), container, attempt);
    let logs = logs.clone();
    let (sender, receiver) = mpsc::channel(LOG_CHUNKS_QUEUED);
    tokio::spawn(async move {
        // Not of a log that ends for another reason.
        let over = AtomicBool::new(false);
        let ended = async {
            // Also of one that the runtime does not know: it writes nothing any more.
            exit::end_of(&logs.context, &id).await;
            over.store(true, Ordering::Relaxed);
        };
        match send_log(&path, &options, &logs.kept_files, ended, &sender).await {
            Ok(()) if over.load(Ordering::Relaxed) && !sender.is_closed() => logs.told(&pod, &id).await,
            Ok(()) => {}
            // The reader may have gone.
            Err(error) => drop(sender.send(Err(error)).await),
        }
    });
    Ok(Body::from_stream(ReceiverStream::new(receiver)))
}
