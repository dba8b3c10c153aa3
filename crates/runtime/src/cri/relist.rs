//! Which containers still run, asked for now and then: containerd 1.6 has no events in this interface, so this is what the kubelet's PLEG
//! does.
//!
//! In: `ListContainers`. Out: a list that waiters share, and by which logs are rotated. Never: asks while nobody waits.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::sync::watch;

use super::{client::Client, config, log_rotation, proto};

/// How often containers are listed while somebody waits for one (the kubelet's period).
pub const RELIST_PERIOD: Duration = Duration::from_secs(1);

/// State by the runtime's own id of a container.
pub type States = BTreeMap<String, i32>;

/// Starts the listing; it ends when the last receiver's runtime is gone.
pub fn start(client: Client, root: String) -> watch::Receiver<Option<Arc<States>>> {
    let (sender, receiver) = watch::channel(None);
    let of_logs = watch::Sender::default();
    tokio::spawn(log_rotation::rotate_all(client.clone(), of_logs.subscribe()));
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(RELIST_PERIOD).await;
            match sender.receiver_count() {
                0 => return,
                // The runtime's own.
                1 => continue,
                _ => {}
            }
            match list(&client, &root).await {
                Ok(containers) => {
                    let states = Arc::new(containers.into_iter().map(|container| (container.id, container.state)).collect());
                    sender.send_replace(Some(Arc::clone(&states)));
                    of_logs.send_replace(states);
                }
                Err(error) => tracing::warn!(%error, "containers could not be listed"),
            }
        }
    });
    receiver
}

pub async fn list(client: &Client, root: &str) -> Result<Vec<proto::Container>, crate::Error> {
    let label_selector = [(config::ROOT.to_owned(), root.to_owned())].into();
    let request = proto::ListContainersRequest { filter: Some(proto::ContainerFilter { label_selector }) };
    let answer: proto::ListContainersResponse = client.runtime("ListContainers", request).await?;
    Ok(answer.containers)
}
