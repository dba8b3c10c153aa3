//! Tries each request of a pull against every endpoint and every set of credentials.
//!
//! Failover is per request, as in containerd, so a mirror may hold only some of an image's blobs.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use tokio::sync::OnceCell;

use super::{
    client::RepositoryClient,
    config::{Endpoint, EndpointRole},
    credentials::Keyring,
    hosts_file::Capability,
    transport::Transport,
};
use crate::{Error, oci::reference::Reference};

/// The endpoints of one pull.
pub struct Failover<'a> {
    reference: &'a Reference,
    pull_secrets: &'a Keyring,
    sources: Vec<EndpointState>,
}

struct EndpointState {
    endpoint: Arc<Endpoint>,
    /// Created on first use, so that an unused endpoint runs no credential helper.
    clients: OnceCell<EndpointClients>,
    /// An endpoint that has failed is tried last, so that its timeout is paid once.
    has_failed: AtomicBool,
}

struct EndpointClients {
    /// One for each set of credentials, including none.
    repositories: Vec<Arc<RepositoryClient>>,
    /// The index of the last one that was accepted.
    accepted: AtomicUsize,
    /// Why some of the node's credentials are missing.
    warning: Option<String>,
}

impl<'a> Failover<'a> {
    /// Creates the failover state for one pull. `endpoints` are in order of preference.
    pub fn new(
        reference: &'a Reference,
        pull_secrets: &'a Keyring,
        endpoints: Vec<Endpoint>,
    ) -> Self {
        let to_source = |endpoint| EndpointState {
            endpoint: Arc::new(endpoint),
            clients: OnceCell::new(),
            has_failed: AtomicBool::new(false),
        };
        Self { reference, pull_secrets, sources: endpoints.into_iter().map(to_source).collect() }
    }

    /// Returns whether tags and content may have to come from different endpoints.
    pub fn has_split_capabilities(&self) -> bool {
        self.sources.iter().any(|source| {
            source.endpoint.has_capability(Capability::Pull)
                != source.endpoint.has_capability(Capability::Resolve)
        })
    }

    /// Returns the first success of `request` among the endpoints with `capability`.
    ///
    /// # Errors
    ///
    /// If all endpoints fail, returns the registry's own error with those of its mirrors appended.
    /// A local I/O error is returned immediately.
    pub async fn run<T, F>(
        &self,
        capability: Capability,
        request: impl Fn(Arc<RepositoryClient>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut sources: Vec<&EndpointState> = self
            .sources
            .iter()
            .filter(|source| source.endpoint.has_capability(capability))
            .collect();
        sources.sort_by_key(|source| source.has_failed.load(Relaxed));
        let mut failures = Vec::new();
        for source in sources {
            let result = match source
                .clients
                .get_or_try_init(|| self.create_clients(&source.endpoint))
                .await
            {
                Ok(clients) => clients.run(&request).await,
                Err(error) => Err(self.to_pull_error(error.to_string())),
            };
            match result {
                // Another endpoint does not help with a failing disk.
                Ok(_) | Err(Error::Io { .. }) => return result,
                Err(error) => {
                    tracing::debug!(
                        host = source.endpoint.host,
                        %error,
                        "a registry endpoint failed"
                    );
                    source.has_failed.store(true, Relaxed);
                    failures.push((&source.endpoint, error));
                }
            }
        }
        failures.sort_by_key(|(endpoint, _)| endpoint.role == EndpointRole::Server);
        let Some((_, mut primary_error)) = failures.pop() else {
            let name = format!("{capability:?}").to_lowercase();
            return Err(self.to_pull_error(format!(
                "no host in the registry's hosts.toml has the capability {name:?}"
            )));
        };
        for (endpoint, error) in failures {
            let reason = match error {
                Error::Pull { message, .. } | Error::Denied { message, .. } => message,
                other => other.to_string(),
            };
            append_note(&mut primary_error, &format!("also tried {}: {reason}", endpoint.host));
        }
        Err(primary_error)
    }

    fn to_pull_error(&self, message: String) -> Error {
        Error::Pull { reference: self.reference.to_string(), message }
    }

    async fn create_clients(&self, endpoint: &Arc<Endpoint>) -> Result<EndpointClients, Error> {
        let Reference { registry, repository, .. } = self.reference;
        let repository = &format!("{}{repository}", endpoint.repository_prefix);
        let transport = Arc::new(Transport::new(endpoint)?);
        let host_credentials = self.pull_secrets.resolve(&endpoint.host, repository).await;
        let mut warning = host_credentials.warning;
        // Kubernetes offers a Pod's secrets for a registry to all hosts of its hosts.toml. The
        // node's credentials go only to the server that stands in for the registry.
        let inherited = match endpoint.role {
            _ if endpoint.host == *registry => Vec::new(),
            EndpointRole::FlagMirror => Vec::new(),
            EndpointRole::HostsFileMirror => {
                self.pull_secrets.find_candidates(registry, repository)
            }
            EndpointRole::Server => {
                let resolved = self.pull_secrets.resolve(registry, repository).await;
                warning = warning.or(resolved.warning);
                resolved.credentials
            }
        };
        // Anonymous access is tried too: expired credentials must not block public images.
        let credentials = host_credentials
            .credentials
            .into_iter()
            .map(Some)
            .chain([None])
            .chain(inherited.into_iter().map(Some));
        let repositories = credentials
            .map(|credential| {
                Arc::new(RepositoryClient::new(
                    endpoint.clone(),
                    transport.clone(),
                    repository,
                    credential,
                ))
            })
            .collect();
        Ok(EndpointClients { repositories, accepted: AtomicUsize::new(0), warning })
    }
}

impl EndpointClients {
    async fn run<T, F>(&self, request: &impl Fn(Arc<RepositoryClient>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut index = self.accepted.load(Relaxed);
        let mut first_denial = None;
        loop {
            match request(self.repositories[index].clone()).await {
                Ok(value) => {
                    self.accepted.store(index, Relaxed);
                    return Ok(value);
                }
                Err(error @ Error::Denied { .. }) if index + 1 < self.repositories.len() => {
                    first_denial.get_or_insert(error);
                    index += 1;
                }
                Err(error) => {
                    // What is wrong with the best credentials says more than that some are needed.
                    let is_denied = matches!(error, Error::Denied { .. });
                    let mut error = first_denial.filter(|_| is_denied).unwrap_or(error);
                    if let Some(warning) = &self.warning {
                        append_note(&mut error, warning);
                    }
                    return Err(error);
                }
            }
        }
    }
}

fn append_note(error: &mut Error, note: &str) {
    if let Error::Pull { message, .. } | Error::Denied { message, .. } | Error::Invalid(message) =
        error
    {
        message.push_str("; ");
        message.push_str(note);
    }
}
