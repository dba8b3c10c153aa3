//! Why content could not be stored or read.

use std::io;

use http::StatusCode;
use object_store::RetryError;

use crate::Digest;

/// Parts of the codes with which S3 and STS answer 400, although AWS's SDKs repeat the request.
const TRANSIENT_CODES: [&str; 5] =
    ["RequestTimeout", "Throttl", "SlowDown", "PriorRequestNotComplete", "IDPCommunicationError"];

/// The result of an operation on content.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed operation on content. The message includes the causes.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The namespace has no such blob.
    #[error("the content store does not have {0}")]
    NotFound(Digest),
    /// The bytes differ from the digest or the size that was announced for them.
    #[error("the content does not match {0}: it was changed, cut short or damaged")]
    Mismatch(Digest),
    /// A digest, root, tag or location is malformed or too large.
    #[error("{0}")]
    Invalid(String),
    /// The namespace's quota or the store's disk has no room.
    #[error("{0}")]
    Full(String),
    /// The user lacks permission, a bucket rejects the request, or the server is not set up to
    /// store content.
    #[error("{0}")]
    Refused(String),
    /// The server does not have the content API, as is the case with Kubernetes.
    #[error("the server has no content store")]
    Unsupported,
    /// The server or the bucket failed, or did not respond.
    #[error("{0}")]
    Unavailable(String),
    /// A local file or the caller's stream failed.
    #[error("{0}")]
    Io(io::Error),
}

impl Error {
    /// Returns whether the same operation may succeed if it is repeated soon.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }
}

/// Recovers an error that has passed through a [`crate::BlobStream`].
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        error.downcast::<Self>().unwrap_or_else(Self::Io)
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Io(error) => error,
            other => Self::other(other),
        }
    }
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};

        let first: &(dyn std::error::Error + 'static) = &error;
        let mut message =
            format!("content store: {}", piecework_telemetry::format_error_chain(first));
        let causes = || std::iter::successors(Some(first), |&cause| cause.source());
        let response = causes().find_map(|cause| cause.downcast_ref::<RetryError>());
        let find = |name| response.and_then(|it| find_element(it, name)).unwrap_or_default();
        let code = find("Code");
        if ["ExpiredToken", "TokenRefreshRequired"].contains(&code) {
            return Self::Refused(format!("the AWS keys have expired ({code})"));
        }
        // Other elements of the response can quote the session token.
        if let Some(start) = message.find('<').filter(|_| !code.is_empty()) {
            message.replace_range(start.., &format!("{code}: {}", find("Message")));
        }
        let is_rejected = response.and_then(RetryError::status).is_some_and(is_final)
            && !TRANSIENT_CODES.iter().any(|part| code.contains(part));
        let is_full = causes()
            .filter_map(|cause| cause.downcast_ref::<io::Error>())
            .any(|cause| matches!(cause.kind(), StorageFull | QuotaExceeded));
        match error {
            // Callers expect missing objects, so this `NotFound` is about the bucket.
            NotFound { .. } | PermissionDenied { .. } | Unauthenticated { .. } => {
                Self::Refused(message)
            }
            _ if is_rejected => Self::Refused(message),
            _ if is_full => Self::Full(message),
            _ => Self::Unavailable(message),
        }
    }
}

/// Returns the text of an element of an error in S3's format.
fn find_element<'a>(response: &'a RetryError, name: &str) -> Option<&'a str> {
    Some(response.body()?.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

/// S3 answers 409 while another operation on the object is in progress.
fn is_final(status: StatusCode) -> bool {
    status.is_client_error() && !matches!(status.as_u16(), 408 | 409 | 429)
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use crate::Bucket;

    /// Opens a bucket that gives every request the same answer.
    async fn open_failing(status: u16, code: &str) -> Bucket {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let response = format!(
            "HTTP/1.1 {status} No\r\nconnection: close\r\n\r\n\
             <Error><Code>{code}</Code><Message>why</Message><Token-0>secret</Token-0></Error>"
        );
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut lines = BufReader::new(&mut stream).lines();
                while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let variables = [
            ("AWS_ENDPOINT_URL", endpoint.as_str()),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "key"),
        ];
        Bucket::open_with("s3://lab", variables.map(|(name, value)| (name.into(), value.into())))
            .unwrap()
    }

    #[tokio::test]
    async fn a_client_error_is_final_unless_s3_asks_for_a_retry() {
        for (status, code, is_transient) in [
            (400, "InvalidToken", false),
            (403, "AccessDenied", false),
            (405, "MethodNotAllowed", false),
            (400, "RequestTimeout", true),
            (409, "OperationAborted", true),
        ] {
            let bucket = open_failing(status, code).await;
            for error in [bucket.read("a").await.unwrap_err(), bucket.list("a").await.unwrap_err()]
            {
                assert_eq!(error.is_transient(), is_transient, "{error}");
                let text = error.to_string();
                assert!(
                    text.ends_with(&format!("{code}: why")) && !text.contains("secret"),
                    "{text}"
                );
            }
        }
    }

    #[tokio::test]
    async fn expired_keys_are_named_also_after_a_response_without_a_body() {
        let error = open_failing(400, "ExpiredToken").await.find("a").await.unwrap_err();
        assert!(!error.is_transient());
        assert_eq!(error.to_string(), "the AWS keys have expired (ExpiredToken)");
    }
}
