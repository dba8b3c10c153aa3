//! The state that all request handlers share.

use std::sync::Arc;

use piecework_client::untyped::{ApiClient, Silent};
use piecework_jobs::command::caller::Caller;
use serde::Serialize;

use crate::{ApiError, views::cache::Caches};

/// What the dashboard is connected to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(test, derive(ts_rs::TS))]
pub enum Mode {
    /// A running server.
    Server,
    /// The history of earlier runs, which is read-only.
    History,
    /// The temporary server of `piecework run`.
    Run,
}

impl Mode {
    /// Fails if nothing can be changed.
    pub(crate) fn check_writable(self) -> Result<(), ApiError> {
        match self {
            Self::History => {
                Err(ApiError::forbidden("the history is read-only until its server runs"))
            }
            Self::Server | Self::Run => Ok(()),
        }
    }

    /// Fails if a new Job could not run to its end.
    pub(crate) fn check_new_work(self) -> Result<(), ApiError> {
        match self {
            Self::Run => Err(ApiError::forbidden(
                "this server ends with its run; use `piecework run` or `piecework rerun` instead",
            )),
            Self::Server | Self::History => self.check_writable(),
        }
    }
}

/// The dashboard's connection to the API. It is cheap to clone.
#[derive(Clone)]
pub struct Gateway {
    client: kube::Client,
    pub(crate) mode: Mode,
    /// Names the server, or says why there is none and how to start it.
    pub(crate) server: String,
    pub(crate) default_namespace: String,
    /// Repeated in suggested commands, so that they reach the same server.
    pub(crate) server_flags: Vec<String>,
    /// The shell that has started the dashboard, whose variables a rerun gets.
    pub(crate) caller: Option<Arc<Caller>>,
    pub(crate) caches: Arc<Caches>,
}

impl Gateway {
    /// Creates a gateway that acts with the credentials of `client`. `server` is only displayed.
    pub fn new(
        client: kube::Client,
        mode: Mode,
        server: String,
        default_namespace: String,
        server_flags: Vec<String>,
    ) -> Self {
        let caches = Arc::default();
        Self { client, mode, server, default_namespace, server_flags, caller: None, caches }
    }

    /// Lets reruns take their variables from `caller`.
    pub fn with_caller(self, caller: Caller) -> Self {
        Self { caller: Some(caller.into()), ..self }
    }

    /// Returns the user's client.
    pub(crate) fn client(&self) -> kube::Client {
        self.client.clone()
    }

    /// Returns an untyped client, whose notes are discarded.
    pub(crate) fn api(&self) -> ApiClient {
        ApiClient::new(self.client(), Silent).with_server_arguments(self.server_flags.clone())
    }
}
