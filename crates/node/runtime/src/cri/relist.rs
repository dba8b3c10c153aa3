//! Polls container states like the kubelet's PLEG, because containerd 1.6 has no CRI events.
//!
//! All waiters and the log rotation task share one `ListContainers` result. Polling pauses while
//! there are no waiters.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::sync::watch;

use super::{client::Client, config, log_rotation, proto};

/// The polling interval, same as the kubelet's.
pub const RELIST_PERIOD: Duration = Duration::from_secs(1);

/// Container states by CRI container ID.
pub type ContainerStates = BTreeMap<String, i32>;

/// Spawns the polling task, which exits when all receivers are dropped.
pub fn start(client: Client, root: String) -> watch::Receiver<Option<Arc<ContainerStates>>> {
    let (sender, receiver) = watch::channel(None);
    let log_sender = watch::Sender::default();
    tokio::spawn(log_rotation::rotate_all(client.clone(), log_sender.subscribe()));
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(RELIST_PERIOD).await;
            match sender.receiver_count() {
                0 => return,
                // Only `CriRuntime`'s own receiver, so there are no waiters.
                1 => continue,
                _ => {}
            }
            match list(&client, &root).await {
                Ok(containers) => {
                    let states = Arc::new(
                        containers
                            .into_iter()
                            .map(|container| (container.id, container.state))
                            .collect(),
                    );
                    sender.send_replace(Some(Arc::clone(&states)));
                    log_sender.send_replace(states);
                }
                Err(error) => tracing::warn!(%error, "failed to list containers"),
            }
        }
    });
    receiver
}

/// Lists the containers labeled with `root`.
pub async fn list(client: &Client, root: &str) -> Result<Vec<proto::Container>, crate::Error> {
    let label_selector = [(config::ROOT_LABEL.to_owned(), root.to_owned())].into();
    let request =
        proto::ListContainersRequest { filter: Some(proto::ContainerFilter { label_selector }) };
    let response: proto::ListContainersResponse =
        client.call_runtime("ListContainers", request).await?;
    Ok(response.containers)
}
