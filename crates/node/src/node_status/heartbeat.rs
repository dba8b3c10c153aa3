//! Announces this node, and keeps saying that it lives.
//!
//! In: the announcement, what the node is short of, a timer. Out: writes of Node and Lease, tried again until they succeed. Never: gives
//! up its own Node; a write of the Node more often than the period while nothing changes; a label again that somebody has changed
//! since the agent began.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::PostParams;
use piecework_client::Api;
use piecework_client::backoff::{Backoff, RetryLimits};
use piecework_client::clock::Clock;
use piecework_client::error_log::plain;
use piecework_client::patch::{Patch, is_already_exists, is_not_found, patch, patch_status};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::lease;
use super::node::{self, Announcement};
use crate::Error;
use crate::host_shutdown::HostShutdown;
use crate::images::Images;
use crate::limits::{
    LEASE_RENEWALS, NODE_RETRY_BASE, NODE_RETRY_CAP, NODE_STATUS_PERIOD, NODE_WRITE_TIMEOUT, RUNTIME_ANSWER_TIMEOUT,
    SHUTDOWN_REPORT_TIMEOUT,
};
use crate::pressure::state::Pressures;
use crate::registration::COMPONENT;

/// The kubelet's message in the Ready condition during a graceful node shutdown.
const SHUTTING_DOWN: &str = "node is shutting down";

pub struct Heartbeat {
    pub client: kube::Client,
    pub clock: Arc<dyn Clock>,
    pub announcement: Announcement,
    /// How long a renewed Lease is good, seconds.
    pub lease_seconds: i32,
    /// What the node is short of; a change is told at once.
    pub pressures: watch::Receiver<Pressures>,
    /// Why it can take no Pods, if that is so; a change is reported at once.
    pub obstacle: watch::Receiver<Option<String>>,
    pub images: Images,
    pub host_shutdown: HostShutdown,
}

impl Heartbeat {
    /// Creates the Node or brings it up to date, until that works; answers with it.
    pub async fn announce(&self) -> Node {
        let mut backoff = Backoff::new(RetryLimits { base: NODE_RETRY_BASE, cap: NODE_RETRY_CAP });
        loop {
            match self.write_node(true).await {
                Ok(node) => return node,
                Err(error) => {
                    tracing::warn!("the Node was not written; trying again: {}", plain(&error));
                    tokio::time::sleep(backoff.fail()).await;
                }
            }
        }
    }

    /// Renews the Lease and, rarely, the Node's conditions. Ends when the Node is another agent's: both would run each Pod.
    ///
    /// No Node is kept from one round to the next: one that was read in a busy time lies strewn over a hundred pages of memory.
    pub async fn run(&self, announced: &Node) -> Error {
        let mut uid = uid_of(announced).to_owned();
        let mut backoff = Backoff::new(RetryLimits { base: NODE_RETRY_BASE, cap: NODE_RETRY_CAP });
        // Nobody looks at the machine before it is announced.
        let (mut written, mut told) = (Instant::now(), Pressures::new());
        let period = Duration::from_secs(self.lease_seconds.max(1).unsigned_abs().into()) / LEASE_RENEWALS;
        let mut pressures = self.pressures.clone();
        let mut obstacles = self.obstacle.clone();
        loop {
            let shutting_down = self.host_shutdown.has_begun();
            let renewed = lease::renew(&self.client, &self.announcement.name, &uid, self.lease_seconds, self.clock.now()).await;
            let pressed = self.pressures.borrow().clone();
            let shown = self.nodes().get(&self.announcement.name).await;
            if shown.as_ref().is_ok_and(|shown| self.announcement.is_anothers(shown)) {
                return Error::Superseded(self.announcement.name.clone());
            }
            let obstacle = self.obstacle.borrow().clone();
            // Also without a Lease: who writes its Node lives.
            let is_wrong = shown.map_or_else(
                |error| is_not_found(&error),
                |shown| {
                    // The Lease of a Node that somebody has replaced is garbage.
                    uid_of(&shown) != uid || is_outdated(&shown, self.not_ready_message().as_deref())
                },
            );
            let mut outcome = renewed.map_err(|error| format!("the Lease was not renewed; trying again: {}", plain(&error)));
            if pressed != told || written.elapsed() >= NODE_STATUS_PERIOD || is_wrong {
                // Once in each round: without its Lease the node would be given up.
                match timeout(NODE_WRITE_TIMEOUT, self.write_node(false)).await {
                    Ok(Ok(new)) => (uid, written, told) = (uid_of(&new).to_owned(), Instant::now(), pressed),
                    Ok(Err(error)) => outcome = Err(format!("the Node was not written; trying again: {}", plain(&error))),
                    Err(_) => outcome = Err("the Node was not written in time; trying again".into()),
                }
            }
            match outcome {
                Ok(()) => {
                    backoff.reset();
                    tokio::select! {
                        biased;
                        // What is looked at again and again is mostly the same. False: nobody looks any more.
                        true = async { pressures.wait_for(|now| *now != told).await.is_ok() } => {}
                        _ = self.host_shutdown.begun(), if !shutting_down => {}
                        true = async { obstacles.wait_for(|now| *now != obstacle).await.is_ok() } => {}
                        () = tokio::time::sleep(period) => {}
                    }
                }
                Err(why) => {
                    tracing::warn!("{why}");
                    tokio::time::sleep(backoff.fail()).await;
                }
            }
        }
    }

    /// Tells the scheduler not to send more Pods; the containers may go on running. Tried once: the server may be going away too.
    pub async fn farewell(&self, node: &Node) {
        let message = if self.host_shutdown.has_begun() { SHUTTING_DOWN } else { "the node agent has stopped" };
        let document = Patch::Strategic(self.announcement.status_patch(node, Some(message), &self.pressures.borrow(), self.clock.now()));
        match timeout(SHUTDOWN_REPORT_TIMEOUT, patch_status(&self.nodes(), &self.announcement.name, COMPONENT, &document)).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::debug!(%error, "the Node was not marked as not ready"),
            Err(_) => tracing::debug!("timed out marking the Node as not ready"),
        }
    }

    /// `begins`: with its labels; later ones are the administrator's.
    async fn write_node(&self, begins: bool) -> Result<Node, kube::Error> {
        let nodes = self.nodes();
        let name = &self.announcement.name;
        let found = match begins {
            true => patch(&nodes, name, COMPONENT, &Patch::Merge(self.announcement.metadata_patch())).await,
            false => nodes.get(name).await,
        };
        let node = match found {
            Err(error) if is_not_found(&error) => {
                // kube-controller-manager removes the not-ready taint from a Node without
                // conditions, so the status must be there from the start.
                let mut new = self.announcement.node();
                new["status"] = self.build_status_patch(&Node::default())["status"].clone();
                let new = piecework_codec::from_value(new).map_err(kube::Error::SerdeError)?;
                match nodes.create(&PostParams::default(), &new).await {
                    Err(error) if is_already_exists(&error) => nodes.get(name).await?,
                    created => created?,
                }
            }
            found => found?,
        };
        let mut status = self.build_status_patch(&node);
        // What cannot be read is told the next time.
        if let Ok(Ok(images)) = timeout(RUNTIME_ANSWER_TIMEOUT, self.images.list()).await {
            status["status"]["images"] = node::images(images);
        }
        patch_status(&nodes, name, COMPONENT, &Patch::Strategic(status)).await
    }

    fn build_status_patch(&self, current: &Node) -> serde_json::Value {
        self.announcement.status_patch(current, self.not_ready_message().as_deref(), &self.pressures.borrow(), self.clock.now())
    }

    fn not_ready_message(&self) -> Option<String> {
        if self.host_shutdown.has_begun() { Some(SHUTTING_DOWN.to_owned()) } else { self.obstacle.borrow().clone() }
    }

    fn nodes(&self) -> Api<Node> {
        Api::all(self.client.clone())
    }
}

fn uid_of(node: &Node) -> &str {
    node.metadata.uid.as_deref().unwrap_or_default()
}

/// Whether the Node says something wrong: somebody has declared it unknown while it could not be heard, or gave it resources that are not
/// allocatable yet.
fn is_outdated(node: &Node, obstacle: Option<&str>) -> bool {
    let ready = if obstacle.is_none() { "True" } else { "False" };
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let current = conditions.iter().find(|condition| condition.type_ == "Ready" && condition.status == ready);
    current.is_none_or(|condition| obstacle.is_some() && condition.message.as_deref() != obstacle) || node::has_new_resources(node)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

    use axum::Router;
    use axum::extract::Request;
    use axum::http::{Method, StatusCode};
    use piecework_client::clock::SystemClock;
    use piecework_images::ImageStore;
    use serde_json::json;

    use super::*;
    use crate::limits::PRESSURE_PERIOD;
    use crate::node_status::node::tests::announcement;
    use crate::pressure::signal::Pressure;

    /// Runs beside `checks`, until those are done.
    async fn beside<T>(server: Router, pressures: watch::Receiver<Pressures>, checks: impl Future<Output = T>) -> Result<T, Error> {
        let directory = tempfile::tempdir().unwrap();
        let heartbeat = Heartbeat {
            client: kube::Client::new(server, "default"),
            clock: Arc::new(SystemClock),
            announcement: Announcement { identity: "own".into(), ..announcement() },
            lease_seconds: 40,
            pressures,
            obstacle: watch::channel(None).1,
            images: ImageStore::open(directory.path()).unwrap().into(),
            host_shutdown: HostShutdown::default(),
        };
        let node = piecework_codec::from_value(announcement().node()).unwrap();
        tokio::select! {
            biased;
            error = heartbeat.run(&node) => Err(error),
            seen = checks => Ok(seen),
        }
    }

    /// A Node that is well.
    fn well() -> String {
        json!({"metadata": {"name": "n"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}).to_string()
    }

    #[tokio::test(start_paused = true)]
    async fn the_node_is_written_when_there_is_something_to_tell() {
        let written = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&written);
        // Labels would be a request of their own.
        let server: Router = Router::new().fallback(move |request: Request| {
            let of_node = request.method() == Method::PATCH && request.uri().path().contains("/nodes/");
            counted.fetch_add(usize::from(of_node), Ordering::Relaxed);
            async { well() }
        });
        let (short, pressures) = watch::channel(Pressures::new());
        let looks = async {
            let mut looks = tokio::time::interval(PRESSURE_PERIOD);
            for _ in 0..20 {
                looks.tick().await;
                short.send_replace(Pressures::new());
            }
            let before = written.load(Ordering::Relaxed);
            short.send_replace(Pressures::from([Pressure::Disk]));
            looks.tick().await;
            (before, written.load(Ordering::Relaxed))
        };
        assert_eq!(beside(server, pressures, looks).await.unwrap(), (0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_has_become_anothers_is_left_to_it() {
        let server: Router =
            Router::new().fallback(async || Announcement { identity: "clone".into(), ..announcement() }.node().to_string());
        let (_short, pressures) = watch::channel(Pressures::new());
        let ended = beside(server, pressures, tokio::time::sleep(Duration::from_secs(15))).await;
        assert!(matches!(ended, Err(Error::Superseded(_))), "{ended:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_was_deleted_comes_back_soon() {
        let there = Arc::new(AtomicBool::new(false));
        let made = Arc::clone(&there);
        let server: Router = Router::new().fallback(move |request: Request| {
            let of_node = request.uri().path().contains("/nodes");
            if of_node && request.method() == Method::POST {
                made.store(true, Ordering::Relaxed);
            }
            let found = !of_node || made.load(Ordering::Relaxed);
            async move {
                let gone = || json!({"status": "Failure", "message": "gone", "reason": "NotFound", "code": 404}).to_string();
                if found { (StatusCode::OK, well()) } else { (StatusCode::NOT_FOUND, gone()) }
            }
        });
        let (_short, pressures) = watch::channel(Pressures::new());
        let soon = tokio::time::sleep(Duration::from_secs(15));
        beside(server, pressures, soon).await.unwrap();
        assert!(there.load(Ordering::Relaxed));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_created_with_its_ready_condition() {
        let (sender, mut created) = tokio::sync::mpsc::unbounded_channel();
        let create = move |axum::Json(node): axum::Json<Node>| async move { sender.send(node).unwrap() };
        let not_found = json!({"status": "Failure", "message": "gone", "reason": "NotFound", "code": 404}).to_string();
        let server: Router = Router::new().route("/api/v1/nodes", axum::routing::post(create)).fallback((StatusCode::NOT_FOUND, not_found));
        let (_short, pressures) = watch::channel(Pressures::new());
        let node = beside(server, pressures, timeout(Duration::from_secs(60), created.recv())).await.unwrap().unwrap().unwrap();
        assert!(node.status.unwrap().conditions.unwrap().iter().any(|condition| condition.type_ == "Ready"));
    }

    #[tokio::test(start_paused = true)]
    async fn the_lease_is_renewed_while_the_node_cannot_be_written() {
        let renewals = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&renewals);
        let server: Router = Router::new().fallback(move |request: Request| {
            counted.fetch_add(usize::from(request.uri().path().contains("/leases") && request.method() != Method::GET), Ordering::Relaxed);
            let hangs = request.uri().path().ends_with("/status");
            async move { if hangs { std::future::pending().await } else { well() } }
        });
        let (_short, pressures) = watch::channel(Pressures::from([Pressure::Disk]));
        beside(server, pressures, tokio::time::sleep(Duration::from_secs(100))).await.unwrap();
        assert!(renewals.load(Ordering::Relaxed) >= 5);
    }
}
