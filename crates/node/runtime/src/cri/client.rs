//! A gRPC client for a CRI runtime's Unix socket. Requests are not retried.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use http::uri::{PathAndQuery, Uri};
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::net::UnixStream;
use tonic::{
    Code, Request, Status,
    client::Grpc,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

use super::proto;
use crate::Error;

/// Maximum response size. An exec can return 16 MiB each of stdout and stderr.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// Bounds calls that hang, for example in a network plugin. Matches the kubelet's sandbox timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(240);

/// A CRI client. Clones share one connection, which is opened lazily and reopened if lost.
#[derive(Debug, Clone)]
pub struct Client {
    channel: Channel,
    socket: PathBuf,
    timeout: Duration,
}

impl Client {
    /// Creates a client without connecting.
    pub fn new(socket: &Path) -> Self {
        let path = socket.to_owned();
        let connect = tower::service_fn(move |_: Uri| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        });
        // The URI is unused for a Unix socket.
        let channel =
            Endpoint::from_static("http://localhost").connect_with_connector_lazy(connect);
        Client { channel, socket: socket.to_owned(), timeout: CALL_TIMEOUT }
    }

    /// Returns a client for long-running calls such as exec and image pulls.
    pub fn without_timeout(&self) -> Self {
        Client { timeout: Duration::MAX, ..self.clone() }
    }

    /// Calls a `RuntimeService` method.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotFound`] for that gRPC status, and [`Error::Failed`] for any other
    /// failure or a timeout.
    pub async fn call_runtime<Q, A>(&self, call: &'static str, request: Q) -> Result<A, Error>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.call("RuntimeService", call, request).await
    }

    /// Fetches a container's status by its CRI ID.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotFound`] for an unknown container and [`Error::Failed`] if the call
    /// fails.
    pub async fn container_status(&self, id: &str) -> Result<proto::ContainerStatus, Error> {
        let request = proto::ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
        let response: proto::ContainerStatusResponse =
            self.call_runtime("ContainerStatus", request).await?;
        response.status.ok_or_else(|| Error::NotFound(id.to_owned()))
    }

    /// Calls an `ImageService` method.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::call_runtime`].
    pub async fn call_images<Q, A>(&self, call: &'static str, request: Q) -> Result<A, Error>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.call("ImageService", call, request).await
    }

    async fn call<Q, A>(&self, service: &str, call: &'static str, request: Q) -> Result<A, Error>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let path = PathAndQuery::from_maybe_shared(format!("/runtime.v1.{service}/{call}"))
            .map_err(|error| Error::Failed(error.to_string()))?;
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let unreachable = |reason: String| {
            Error::Failed(format!(
                "the container runtime at {} cannot be reached: {reason}",
                self.socket.display()
            ))
        };
        let response = async {
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            grpc.unary(Request::new(request), path, ProstCodec::<Q, A>::default()).await
        };
        let timed_out = |_| {
            Err(Status::unavailable(format!("{call} timed out after {} s", self.timeout.as_secs())))
        };
        match tokio::time::timeout(self.timeout, response).await.unwrap_or_else(timed_out) {
            Ok(response) => Ok(response.into_inner()),
            Err(status) if status.code() == Code::NotFound => {
                Err(Error::NotFound(status.message().to_owned()))
            }
            Err(status) if status.code() == Code::Unavailable => {
                Err(unreachable(status.message().to_owned()))
            }
            Err(status) => Err(Error::Failed(format!("{call}: {}", status.message()))),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::{super::proto::Empty, *};

    #[tokio::test(start_paused = true)]
    async fn calls_to_hung_runtime_time_out() {
        let directory = tempfile::tempdir().unwrap();
        let _listener = tokio::net::UnixListener::bind(directory.path().join("socket")).unwrap();
        let client = Client::new(&directory.path().join("socket"));
        let error = client.call_runtime::<_, Empty>("Status", Empty {}).await.unwrap_err();
        assert!(error.to_string().contains("Status timed out"), "{error}");
        assert!(
            tokio::time::timeout(
                2 * CALL_TIMEOUT,
                client.without_timeout().call_images::<_, Empty>("PullImage", Empty {})
            )
            .await
            .is_err()
        );
    }
}
