//! The messages of the content API, and its client (spec/content.md).

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    StreamExt, TryStreamExt,
    future::ready,
    stream::{self, FuturesUnordered},
};
use http::{
    Method, Request, Response, StatusCode,
    header::{CONTENT_LENGTH, RANGE},
};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use kube::client::Body;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{sync::Notify, time::timeout};

use crate::{
    Blob, BlobStore, BlobStream, Digest, Error, IDLE_TIMEOUT, Limits, Result, Tag,
    blobs::{OpenBlob, collect, fail_when_idle, resume, verify},
};

/// The `reason` of a 404 for a missing blob, tag or namespace. Any other means that the server does
/// not have this API.
pub const NOT_FOUND_REASON: &str = "ContentNotFound";
/// The `reason` for an upload that does not match its digest or size.
pub const MISMATCH_REASON: &str = "ContentMismatch";
/// The namespace of the administrator's images, which Pods of all namespaces can use.
pub const SHARED_NAMESPACE: &str = "kube-public";
/// Keeps a request below the server's limit on bodies.
const DIGESTS_PER_REQUEST: usize = 20_000;
/// How long a write may neither send nor receive. An upload can wait for its turn.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long an upload may make no progress before it gets a second connection.
const SPARE_CONNECTION_DELAY: Duration = Duration::from_secs(10);
/// The progress of an upload is seen in steps of this size, which even a slow link takes in time.
const PROGRESS_BYTES: usize = 64 << 10;

/// A list of digests or tags.
#[derive(Serialize, Deserialize)]
pub struct List<T> {
    pub items: Vec<T>,
}

/// Sets a [`Tag`].
#[derive(Serialize, Deserialize)]
pub struct TagRequest {
    pub name: String,
    pub root: Digest,
}

/// The content of one namespace on a server.
///
/// # Errors
///
/// Every request can fail with [`Error::Unavailable`], [`Error::Refused`] or
/// [`Error::Unsupported`]. A download continues after a lost connection, but no transfer is
/// repeated.
#[derive(Clone)]
pub struct ApiBlobs {
    client: kube::Client,
    namespace: String,
}

/// The `Status` of a failed request.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Rejection {
    code: u16,
    reason: String,
    message: Option<String>,
}

impl From<Rejection> for Error {
    fn from(Rejection { code, reason, message }: Rejection) -> Self {
        let message = message.unwrap_or_else(|| format!("the content API responded with {code}"));
        match code {
            404 if reason != NOT_FOUND_REASON => Self::Unsupported,
            400 | 413 => Self::Invalid(message),
            507 => Self::Full(message),
            408 | 429 | 500.. => Self::Unavailable(message),
            _ => Self::Refused(message),
        }
    }
}

type Reply = Result<Response<Body>, Rejection>;

#[allow(clippy::missing_errors_doc, reason = "documented on the type")]
impl ApiBlobs {
    /// Uses the server and the credentials of `client`.
    pub fn new(client: kube::Client, namespace: &str) -> Self {
        Self { client, namespace: namespace.to_owned() }
    }

    /// Lists the tags by name.
    pub async fn list_tags(&self) -> Result<Vec<Tag>> {
        let response = self.send(Method::GET, "tags", Body::empty()).await??;
        Ok(decode::<List<Tag>>(response).await?.items)
    }

    /// Returns a tag, if it exists.
    pub async fn get_tag(&self, name: &str) -> Result<Option<Tag>> {
        let found = self.find(Method::GET, "tags", Tag::compute_id(name)).await?;
        let Some(response) = found else { return Ok(None) };
        decode(response).await
    }

    /// Creates or replaces a tag. The root and its blobs must be stored.
    pub async fn set_tag(&self, name: &str, root: &Digest) -> Result<()> {
        let body = encode(&TagRequest { name: name.to_owned(), root: *root })?;
        self.send(Method::POST, "tags", body).await??;
        Ok(())
    }

    /// Removes a tag, and returns whether it existed.
    pub async fn delete_tag(&self, name: &str) -> Result<bool> {
        Ok(self.find(Method::DELETE, "tags", Tag::compute_id(name)).await?.is_some())
    }

    /// Keeps a root that was just stored until the record of a Job names it or is gone. Fails with
    /// [`Error::Unavailable`] if the root has to be stored again.
    pub async fn hold(&self, job_uid: &str, root: &Digest) -> Result<()> {
        let path = format!("blobs?holdFor={job_uid}");
        if !self.post_digests(&path, &[*root]).await?.is_empty() {
            return Err(Error::Unavailable(format!("{root} has expired; store it again")));
        }
        Ok(())
    }

    /// Returns the digests that the server lacks.
    async fn post_digests(&self, path: &str, digests: &[Digest]) -> Result<Vec<Digest>> {
        let post = || async move {
            let body = encode(&List { items: digests.to_vec() })?;
            let response = self.send(Method::POST, path, body).await??;
            Ok(decode::<List<Digest>>(response).await?.items)
        };
        repeat_when_stalled(&Notify::new(), post).await
    }

    /// Requests the rest of a blob. An older server would send all of it, which is of no use.
    async fn get_rest(self, digest: Digest, offset: u64) -> Option<BlobStream> {
        let uri = format!("/apis/piecework.dev/v1/namespaces/{}/blobs/{digest}", self.namespace);
        let request = Request::get(uri).header(RANGE, format!("bytes={offset}-"));
        let response = self.client.send(request.body(Body::empty()).ok()?);
        let response = timeout(IDLE_TIMEOUT, response).await.ok()?.ok()?;
        (response.status() == StatusCode::PARTIAL_CONTENT).then(|| stream_body(response))
    }

    async fn find(
        &self,
        method: Method,
        resource: &str,
        name: Digest,
    ) -> Result<Option<Response<Body>>> {
        match self.send(method, &format!("{resource}/{name}"), Body::empty()).await? {
            Err(rejection) if rejection.reason == NOT_FOUND_REASON => Ok(None),
            reply => Ok(Some(reply?)),
        }
    }

    async fn send(&self, method: Method, path: &str, body: Body) -> Result<Reply> {
        self.send_with_progress(method, path, body, &Arc::default()).await
    }

    async fn send_with_progress(
        &self,
        method: Method,
        path: &str,
        body: Body,
        progress: &Arc<Notify>,
    ) -> Result<Reply> {
        let namespace = &self.namespace;
        if !namespace.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return Err(Error::Invalid(format!("{namespace:?} is not a valid namespace")));
        }
        let uri = format!("/apis/piecework.dev/v1/namespaces/{namespace}/{path}");
        let limit = if method == Method::GET { IDLE_TIMEOUT } else { RESPONSE_TIMEOUT };
        let request = Request::builder().extension(UploadProgress(progress.clone()));
        let request = request.method(method).uri(uri).body(body).map_err(describe_failure)?;
        let stall = wait_for_stall(progress, limit);
        let response = tokio::select! {
            biased;
            response = self.client.send(request) => response.map_err(describe_failure)?,
            () = stall => return Err(describe_failure(io::Error::from(io::ErrorKind::TimedOut))),
        };
        if response.status().is_success() {
            return Ok(Ok(response));
        }
        let code = response.status().as_u16();
        Ok(Err(Rejection { code, ..decode::<Rejection>(response).await.unwrap_or_default() }))
    }
}

#[async_trait]
impl BlobStore for ApiBlobs {
    async fn find_missing(&self, digests: &[Digest]) -> Result<Vec<Digest>> {
        let mut missing = Vec::new();
        for chunk in digests.chunks(DIGESTS_PER_REQUEST) {
            missing.extend(self.post_digests("blobs", chunk).await?);
        }
        let mut seen = BTreeSet::new();
        missing.retain(|digest| seen.insert(*digest));
        Ok(missing)
    }

    async fn put(&self, digest: &Digest, size: u64, stream: BlobStream) -> Result<()> {
        let progress = Arc::new(Notify::new());
        // The transport would report a failure of the source as one of the server.
        let source_error = Arc::new(Mutex::new(None::<io::Error>));
        let notifier = progress.clone();
        let slot = source_error.clone();
        let stream: BlobStream = Box::pin(stream.map(move |chunk| {
            notifier.notify_waiters();
            chunk.map_err(|error| io::Error::from(slot.lock().insert(error).kind()))
        }));
        let path = format!("blobs/{digest}?size={size}");
        let body = wrap_stream(stream).send(Request::new(Body::empty())).await;
        let body = body.map_err(describe_failure)?.into_body();
        let reply = self.send_with_progress(Method::PUT, &path, body, &progress).await;
        if let Some(error) = source_error.lock().take() {
            return Err(error.into());
        }
        match reply? {
            Ok(_) => Ok(()),
            Err(rejection) if rejection.reason == MISMATCH_REASON => Err(Error::Mismatch(*digest)),
            Err(rejection) => Err(rejection.into()),
        }
    }

    async fn put_from(&self, digest: &Digest, size: u64, open: &OpenBlob<'_>) -> Result<()> {
        let progress = Arc::new(Notify::new());
        let upload = || {
            let notifier = progress.clone();
            async move {
                let pieces = open()?.map_ok(split).try_flatten();
                self.put(digest, size, pieces.inspect(move |_| notifier.notify_one()).boxed()).await
            }
        };
        repeat_when_stalled(&progress, upload).await
    }

    async fn get(&self, digest: &Digest) -> Result<Blob> {
        let found = self.find(Method::GET, "blobs", *digest).await?;
        let response = found.ok_or(Error::NotFound(*digest))?;
        let length = response.headers().get(CONTENT_LENGTH);
        let size = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        let size = size.ok_or_else(|| Error::Invalid(format!("{digest} came without its size")))?;
        let blobs = self.clone();
        let digest = *digest;
        let reopen = move |offset| blobs.clone().get_rest(digest, offset);
        Ok(Blob { size, stream: verify(digest, size, resume(stream_body(response), reopen)) })
    }

    async fn limits(&self) -> Result<Limits> {
        let response = self.send(Method::GET, "blobs", Body::empty()).await??;
        decode(response).await
    }
}

/// An extension of a request, which tells the transport whenever a part of the body has been sent.
#[derive(Clone)]
pub struct UploadProgress(pub Arc<Notify>);

/// Starts another attempt whenever there is no `progress`. A stalled one goes on, because it may only
/// be waiting for its turn or for a slow link to empty its buffers.
async fn repeat_when_stalled<T, F: Future<Output = Result<T>>>(
    progress: &Notify,
    start: impl Fn() -> F,
) -> Result<T> {
    let mut attempts = FuturesUnordered::from_iter([start()]);
    let mut delay = SPARE_CONNECTION_DELAY;
    loop {
        tokio::select! {
            biased;
            Some(result) = attempts.next() => match result {
                // Another attempt can still succeed, and may have reserved the last of the quota.
                Err(Error::Unavailable(_) | Error::Full(_)) if !attempts.is_empty() => {}
                result => return result,
            },
            () = wait_for_stall(progress, delay) => {
                delay *= 2;
                attempts.push(start());
            }
        }
    }
}

async fn wait_for_stall(progress: &Notify, limit: Duration) {
    while timeout(limit, progress.notified()).await.is_ok() {}
}

fn split(bytes: Bytes) -> BlobStream {
    let pieces = bytes.chunks(PROGRESS_BYTES).map(|piece| Ok(bytes.slice_ref(piece)));
    stream::iter(Vec::from_iter(pieces)).boxed()
}

/// Returns a client whose only response has `stream` as its body. kube can send a streaming
/// [`Body`], but has no other way to construct one.
fn wrap_stream(stream: BlobStream) -> kube::Client {
    let mut response = Some(Response::new(StreamBody::new(stream.map_ok(Frame::data))));
    let respond = move |_: Request<Body>| ready(response.take().ok_or("the stream was taken"));
    kube::Client::new(tower::service_fn(respond), "")
}

fn stream_body(response: Response<Body>) -> BlobStream {
    let chunks = response.into_body().into_data_stream();
    fail_when_idle(Box::pin(
        chunks.map(|chunk| chunk.map_err(|error| io::Error::from(describe_failure(error)))),
    ))
}

fn encode(message: &impl Serialize) -> Result<Body> {
    Ok(serde_json::to_vec(message).map_err(io::Error::from)?.into())
}

async fn decode<T: DeserializeOwned>(response: Response<Body>) -> Result<T> {
    serde_json::from_slice(&collect(stream_body(response)).await?).map_err(describe_failure)
}

fn describe_failure(error: impl std::error::Error) -> Error {
    let causes = piecework_telemetry::format_error_chain(&error);
    Error::Unavailable(format!("a request to the content store failed: {causes}"))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::pending;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::RetryingStore;

    /// Uploads 1 MiB to a server that pauses after each piece, and is silent on its first `silent`
    /// connections. Returns the number of connections and the seconds that it took.
    async fn upload(silent: usize, pause: Duration) -> (usize, u64) {
        let connections = Arc::new(AtomicUsize::new(0));
        let counter = connections.clone();
        let server = tower::service_fn(move |request: Request<Body>| {
            let is_silent = counter.fetch_add(1, Ordering::Relaxed) < silent;
            async move {
                if is_silent {
                    pending::<()>().await;
                }
                let mut body = request.into_body().into_data_stream();
                let mut size = 0;
                while let Some(piece) = body.try_next().await? {
                    size += piece.len();
                    sleep(pause).await;
                }
                assert_eq!(size, 1 << 20);
                Ok::<_, kube::Error>(Response::new(Body::empty()))
            }
        });
        let blobs = ApiBlobs::new(kube::Client::new(server, "a"), "a");
        let store = RetryingStore::new(Arc::new(blobs), Duration::ZERO);
        let start = Instant::now();
        store.put_bytes(vec![0; 1 << 20].into()).await.unwrap();
        (connections.load(Ordering::Relaxed), start.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connections_of_an_upload_are_replaced() {
        assert_eq!(upload(1, Duration::ZERO).await, (2, 10));
        assert_eq!(upload(2, Duration::ZERO).await, (3, 30));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_search_for_missing_blobs_is_repeated() {
        let mut delays = [RESPONSE_TIMEOUT * 2, Duration::ZERO].into_iter();
        let server = tower::service_fn(move |request: Request<Body>| {
            let delay = delays.next().unwrap();
            async move {
                sleep(delay).await;
                Ok::<_, kube::Error>(Response::new(request.into_body()))
            }
        });
        let blobs = ApiBlobs::new(kube::Client::new(server, "a"), "a");
        let start = Instant::now();
        let digests = [Digest::of(b"a")];
        assert_eq!(blobs.find_missing(&digests).await.unwrap(), digests);
        assert_eq!(start.elapsed().as_secs(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_upload_is_sent_once() {
        assert_eq!(upload(0, Duration::from_secs(9)).await, (1, 16 * 9));
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeout_of_a_silent_connection_does_not_end_its_replacement() {
        assert_eq!(upload(1, Duration::from_secs(19)).await, (2, 10 + 16 * 19));
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_that_only_seems_silent_is_not_given_up() {
        assert_eq!(upload(0, Duration::from_secs(15)).await, (2, 16 * 15));
    }
}
