//! A client that follows a local server across restarts and the expiry of its credentials.

use std::{path::PathBuf, sync::Arc};

use anyhow::Context;
use http::{Method, Request, StatusCode};
use kube::client::Body;
use piecework_client::untyped::describe_request_error;
use tokio::sync::Mutex;
use tower::BoxError;

use super::{interactive::connect_to_process, kubeconfig::load_config, silence::NoResponse};
use crate::{
    personal::{launch, record::find_pid},
    team::client::sign_in,
};

/// Where a local server's current address and credentials are. A user's own kubeconfig is never
/// reloaded, because its current context may now name another cluster.
#[derive(Clone)]
pub enum LocalServer {
    DataDir(PathBuf),
    Team,
}

impl LocalServer {
    /// Wraps `client` so that it is replaced after a connection error or a 401, and restarts a
    /// personal server that has died. The request is repeated if it cannot have had an effect.
    pub fn follow(self, client: kube::Client) -> kube::Client {
        let namespace = client.default_namespace().to_owned();
        let current = Arc::new(Mutex::new(client));
        let service = tower::service_fn(move |request: Request<Body>| {
            let current = current.clone();
            let server = self.clone();
            async move {
                let (head, body) = request.into_parts();
                let copy = body.try_clone().map(|body| Request::from_parts(head.clone(), body));
                let client = current.lock().await.clone();
                let mut result = client.send(Request::from_parts(head, body)).await;
                let status = result.as_ref().ok().map(|response| response.status());
                // A new client would wait for a silent server all over again.
                let is_silent =
                    matches!(&result, Err(kube::Error::Service(error)) if error.is::<NoResponse>());
                if !is_silent && status.is_none_or(|status| status == StatusCode::UNAUTHORIZED) {
                    if let Self::DataDir(path) = server.clone() {
                        // In a task, because a start that is given up would lead to a second one.
                        let start = tokio::spawn(async move { launch::revive(&path).await });
                        start.await?.map_err(|error| format!("{error:#}"))?;
                    }
                    if let Ok(client) = server.connect().await {
                        *current.lock().await = client.clone();
                        let copy =
                            copy.filter(|copy| status.is_some() || copy.method() == Method::GET);
                        if let Some(copy) = copy {
                            result = client.send(copy).await;
                        }
                    }
                }
                result.map_err(|error| BoxError::from(describe_request_error(&error)))
            }
        });
        kube::Client::new(service, namespace)
    }

    async fn connect(&self) -> anyhow::Result<kube::Client> {
        match self {
            Self::DataDir(path) => {
                connect_to_process(load_config(&path.join("kubeconfig")).await?, find_pid(path))
            }
            Self::Team => sign_in().await?.context("no team server")?.connect().await,
        }
    }
}
