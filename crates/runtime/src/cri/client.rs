//! One connection to a container runtime's socket.
//!
//! In: requests. Out: answers; `Error::NotFound` for what the runtime does not know. Never: tries a request twice.

use std::path::{Path, PathBuf};
use std::time::Duration;

use http::uri::{PathAndQuery, Uri};
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::net::UnixStream;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use super::proto;
use crate::Error;

/// Largest answer, in bytes: the output of a program in a container may have twice 16 MiB.
const MESSAGE_BYTES: usize = 64 << 20;
/// How long a call may take, as when a network plugin hangs (the kubelet's time for a sandbox).
const CALL_TIMEOUT: Duration = Duration::from_secs(240);

/// Cheap to clone; clones share the connection, which is made when it is first needed, and made again when it was lost.
#[derive(Debug, Clone)]
pub struct Client {
    channel: Channel,
    socket: PathBuf,
    timeout: Duration,
}

impl Client {
    pub fn new(socket: &Path) -> Self {
        let path = socket.to_owned();
        let connect = tower::service_fn(move |_: Uri| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        });
        // The name means nothing on a socket.
        let channel = Endpoint::from_static("http://localhost").connect_with_connector_lazy(connect);
        Client { channel, socket: socket.to_owned(), timeout: CALL_TIMEOUT }
    }

    /// For calls that last as long as a program or a download does.
    pub fn patient(&self) -> Self {
        Client { timeout: Duration::MAX, ..self.clone() }
    }

    pub async fn runtime<Q, A>(&self, call: &'static str, request: Q) -> Result<A, Error>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.call("RuntimeService", call, request).await
    }

    /// `id`: the runtime's own.
    pub async fn container_status(&self, id: &str) -> Result<proto::ContainerStatus, Error> {
        let request = proto::ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
        let answer: proto::ContainerStatusResponse = self.runtime("ContainerStatus", request).await?;
        answer.status.ok_or_else(|| Error::NotFound(id.to_owned()))
    }

    pub async fn images<Q, A>(&self, call: &'static str, request: Q) -> Result<A, Error>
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
        let path =
            PathAndQuery::from_maybe_shared(format!("/runtime.v1.{service}/{call}")).map_err(|error| Error::Failed(error.to_string()))?;
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES);
        let unreachable =
            |why: String| Error::Failed(format!("the container runtime at {} cannot be reached: {why}", self.socket.display()));
        let answer = async {
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            grpc.unary(Request::new(request), path, ProstCodec::<Q, A>::default()).await
        };
        let late = |_| Err(Status::unavailable(format!("no answer to {call} in {} s", self.timeout.as_secs())));
        match tokio::time::timeout(self.timeout, answer).await.unwrap_or_else(late) {
            Ok(answer) => Ok(answer.into_inner()),
            Err(status) if status.code() == Code::NotFound => Err(Error::NotFound(status.message().to_owned())),
            Err(status) if status.code() == Code::Unavailable => Err(unreachable(status.message().to_owned())),
            Err(status) => Err(Error::Failed(format!("{call}: {}", status.message()))),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::proto::Empty;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_runtime_that_hangs_is_not_waited_for_for_ever() {
        let directory = tempfile::tempdir().unwrap();
        let _silent = tokio::net::UnixListener::bind(directory.path().join("socket")).unwrap();
        let client = Client::new(&directory.path().join("socket"));
        let error = client.runtime::<_, Empty>("Status", Empty {}).await.unwrap_err();
        assert!(error.to_string().contains("no answer to Status"), "{error}");
        assert!(tokio::time::timeout(2 * CALL_TIMEOUT, client.patient().images::<_, Empty>("PullImage", Empty {})).await.is_err());
    }
}
