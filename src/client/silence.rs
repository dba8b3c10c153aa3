//! Notices that a server has stopped responding, and gives all requests to it one deadline.
//!
//! A quiet watch or a long transfer is not silence, so the server is probed when nothing else has
//! come from it.

use std::{error::Error, fmt, future::pending, sync::Arc, time::Duration};

use http::{Method, Request};
use piecework_content::api::UploadProgress;
use procfs::process::Process;
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

const PROBE_DELAY: Duration = Duration::from_secs(5);
/// Shorter than the timeout for connecting, whose error would count as a refusal.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
const NOTE_SECONDS: u32 = 10;
/// Shorter than the deadline of a single read, whose error could not name the cause.
const DEADLINE_SECONDS: u32 = 50;

/// The server that a client talks to.
#[derive(Clone)]
pub struct Peer {
    pub url: String,
    /// Its process, if that is the user's own.
    pub pid: Option<i32>,
}

impl Peer {
    fn describe_silence(&self, seconds: u32) -> String {
        let mut text = format!("{} has not responded for {seconds} seconds", self.url);
        if let Some(pid) = self.pid.filter(|pid| is_stopped(*pid)) {
            text += &format!(": its process is stopped; continue it with `kill -CONT {pid}`");
        }
        text
    }
}

/// Returns whether a process is stopped, as by SIGSTOP or Ctrl-Z.
pub fn is_stopped(pid: i32) -> bool {
    Process::new(pid).and_then(|process| process.stat()).is_ok_and(|stat| stat.state == 'T')
}

/// The error of all requests from the deadline until the server responds again.
#[derive(Debug)]
pub struct NoResponse(String);

impl fmt::Display for NoResponse {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl Error for NoResponse {}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Responsive,
    Silent,
    Expired,
}

/// Watches one server until it is dropped.
pub struct Watchdog {
    peer: Peer,
    report: Arc<dyn Fn(&str) + Send + Sync>,
    heard: Arc<Notify>,
    state: watch::Receiver<State>,
    slow_request: std::sync::Once,
}

impl Watchdog {
    /// `probe` resolves when the server has answered or refused a request.
    pub fn start<F: Future<Output = ()> + Send + 'static>(
        peer: Peer,
        probe: impl Fn() -> F + Send + Sync + 'static,
        report: Arc<dyn Fn(&str) + Send + Sync>,
    ) -> Self {
        let (sender, state) = watch::channel(State::Responsive);
        let heard = Arc::new(Notify::new());
        let watchdog = Self {
            peer: peer.clone(),
            report: report.clone(),
            heard: heard.clone(),
            state,
            slow_request: std::sync::Once::new(),
        };
        tokio::spawn(async move {
            loop {
                let probing = async {
                    sleep(PROBE_DELAY).await;
                    while timeout(PROBE_TIMEOUT, probe()).await.is_err() {}
                };
                let counting = async {
                    count_seconds(NOTE_SECONDS).await;
                    sender.send_replace(State::Silent);
                    report(&format!(
                        "Waiting for the server. {}",
                        peer.describe_silence(NOTE_SECONDS)
                    ));
                    count_seconds(DEADLINE_SECONDS - NOTE_SECONDS).await;
                    sender.send_replace(State::Expired);
                    pending::<()>().await;
                };
                tokio::select! {
                    biased;
                    () = sender.closed() => return,
                    () = heard.notified() => {}
                    () = probing => {}
                    () = counting => {}
                }
                sender.send_replace(State::Responsive);
            }
        });
        watchdog
    }

    /// Notes a sign of life, which a probe may miss on a saturated link or behind a full proxy.
    pub fn hear(&self) {
        self.heard.notify_one();
    }

    /// Sends a request, and waits for the start of its response until the server's deadline.
    pub async fn send<B, T, E, F: Future<Output = Result<T, E>>>(
        &self,
        request: Request<B>,
        send: impl FnOnce(Request<B>) -> F,
    ) -> Result<F::Output, NoResponse> {
        let method = request.method().clone();
        let uri = request.uri().clone();
        let mut state = self.state.clone();
        // The server may be well, and only this request or its connection stuck.
        let explaining = async {
            count_seconds(NOTE_SECONDS + 1).await;
            if !may_take_long(&method, &uri) && *self.state.borrow() == State::Responsive {
                let note =
                    format!("Waiting for {} to answer {method} {}", self.peer.url, uri.path());
                self.slow_request.call_once(|| (self.report)(&note));
            }
            pending::<()>().await;
        };
        let progress = request.extensions().get::<UploadProgress>().cloned();
        let uploading = async {
            let Some(UploadProgress(progress)) = progress else { return pending().await };
            loop {
                progress.notified().await;
                self.hear();
            }
        };
        tokio::select! {
            biased;
            _ = state.wait_for(|state| *state == State::Expired) => {}
            response = send(request) => {
                if response.is_ok() {
                    self.hear();
                }
                return Ok(response);
            }
            () = explaining => {}
            () = uploading => {}
        }
        let mut text = self.peer.describe_silence(DEADLINE_SECONDS);
        if method != Method::GET {
            text += "; a change that was already sent may still take effect";
        }
        Err(NoResponse(text))
    }
}

/// Returns whether a request is an upload, or asks the server to wait until it has news.
fn may_take_long(method: &Method, uri: &http::Uri) -> bool {
    let mut query = uri.query().unwrap_or_default().split('&');
    (method == Method::PUT && uri.path().contains("/blobs/"))
        || query.any(|pair| matches!(pair, "wait=true" | "follow=true"))
}

/// Sleeps in steps, so that the time for which this process is paused does not count.
async fn count_seconds(seconds: u32) {
    for _ in 0..seconds {
        sleep(Duration::from_secs(1)).await;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures::FutureExt;
    use parking_lot::Mutex;
    use tokio::time::Instant;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    struct Server {
        is_up: watch::Sender<bool>,
        notes: Arc<Mutex<Vec<String>>>,
        watchdog: Watchdog,
    }

    impl Server {
        fn start(is_up: bool) -> Self {
            let (is_up, receiver) = watch::channel(is_up);
            let probe = move || {
                let mut receiver = receiver.clone();
                async move { drop(receiver.wait_for(|is_up| *is_up).await) }
            };
            let notes = Arc::new(Mutex::new(Vec::new()));
            let sink = notes.clone();
            let report = Arc::new(move |note: &str| sink.lock().push(note.to_owned()));
            let peer = Peer { url: "https://a".into(), pid: None };
            Self { is_up, notes, watchdog: Watchdog::start(peer, probe, report) }
        }

        async fn send(&self, method: &str, path: &str, delay: Duration) -> Result<(), NoResponse> {
            let request = Request::builder().method(method).uri(path).body(()).unwrap();
            self.watchdog.send(request, |_| sleep(delay).map(Ok::<_, ()>)).await.map(drop)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn all_requests_share_one_note_and_one_deadline() {
        let server = Server::start(false);
        let start = Instant::now();
        for method in ["GET", "GET", "POST"] {
            let error = server.send(method, "/a", HOUR).await.unwrap_err().to_string();
            assert!(error.starts_with("https://a has not responded for 50 seconds"), "{error}");
            assert_eq!(error.contains("may still take effect"), method == "POST");
        }
        assert_eq!(start.elapsed().as_secs(), 50);
        assert_eq!(
            *server.notes.lock(),
            ["Waiting for the server. https://a has not responded for 10 seconds"]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn requests_work_again_once_the_server_responds() {
        let server = Server::start(false);
        server.send("GET", "/a", HOUR).await.unwrap_err();
        server.is_up.send_replace(true);
        sleep(PROBE_DELAY).await;
        server.send("GET", "/a", PROBE_DELAY).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_watch_or_a_long_upload_is_not_silence() {
        let server = Server::start(true);
        server.send("GET", "/items?after=1&wait=true", HOUR).await.unwrap();
        server.send("PUT", "/blobs/a?size=1", HOUR).await.unwrap();
        sleep(HOUR).await;
        assert!(server.notes.lock().is_empty());

        server.is_up.send_replace(false);
        sleep(Duration::from_secs(11)).await;
        assert_eq!(server.notes.lock().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_that_makes_progress_needs_no_answer_to_a_probe() {
        let server = Server::start(false);
        let progress = Arc::new(Notify::new());
        let request = Request::put("/blobs/a").extension(UploadProgress(progress.clone()));
        let upload = |_| async {
            for _ in 0..100 {
                sleep(Duration::from_secs(3)).await;
                progress.notify_waiters();
            }
            Ok::<_, ()>(())
        };
        server.watchdog.send(request.body(()).unwrap(), upload).await.unwrap().unwrap();
        assert!(server.notes.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_to_a_responsive_server_is_named_once() {
        let server = Server::start(true);
        for _ in 0..2 {
            server.send("POST", "/jobs?dryRun=All", HOUR).await.unwrap();
        }
        assert_eq!(*server.notes.lock(), ["Waiting for https://a to answer POST /jobs"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_command_does_not_count() {
        let server = Server::start(false);
        sleep(Duration::from_millis(1500)).await;
        tokio::time::advance(HOUR).await;
        server.send("GET", "/a", Duration::from_secs(1)).await.unwrap();
        assert!(server.notes.lock().is_empty());
    }
}
