//! Lets a request handler call the code of a command.

use crate::error::ApiError;

/// Runs `work` to its end on its own thread, because the futures of the commands are not `Send`.
pub(crate) async fn run_on_thread<T: Send + 'static>(
    work: impl AsyncFnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let run = move || tokio::runtime::Handle::current().block_on(work());
    tokio::task::spawn_blocking(run).await.map_err(|error| {
        ApiError::new(http::StatusCode::INTERNAL_SERVER_ERROR, "InternalError", error.to_string())
    })?
}
