//! Keeps the current credential of a plugin or a token file, for all clients of the process.

use std::{fmt, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use futures::future::{BoxFuture, FutureExt, Shared};
use jiff::SignedDuration;
use kube::config::ExecConfig;
use parking_lot::Mutex;
use piecework_client::clock::{Clock, SystemClock};
use secrecy::ExposeSecret;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Credential, build_authorization, plugin};

/// How often a token file is read, as in kubectl.
const TOKEN_FILE_PERIOD: SignedDuration = SignedDuration::from_mins(1);
/// The pause after a failed fetch. Each can open a browser, or count towards locking an account.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Fewer failures in a row may be an outage, which a long command should survive.
const FINAL_FAILURES: u32 = 3;

/// Concurrent requests share one, and it outlasts a request that is given up.
pub type Fetch = Shared<BoxFuture<'static, Result<Arc<Credential>, FetchError>>>;

/// Why there is no credential.
#[derive(Debug, Clone)]
pub struct FetchError {
    message: String,
    time: Instant,
    /// How many fetches in a row have failed.
    failures: u32,
}

impl FetchError {
    /// Returns whether only the user can help, as by logging in again.
    pub fn is_final(&self) -> bool {
        self.failures >= FINAL_FAILURES
    }
}

impl fmt::Display for FetchError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for FetchError {}

#[derive(Clone)]
enum Origin {
    Plugin(Box<ExecConfig>),
    TokenFile(String),
}

/// Where a user's changing credentials come from.
pub struct Source {
    origin: Origin,
    latest: Mutex<Option<Fetch>>,
}

impl Source {
    /// Returns `None` if the credentials never change. As in kubectl, a token file replaces a
    /// token, and a plugin runs only for a user without other credentials.
    pub fn find(config: &kube::Config) -> Option<Arc<Self>> {
        static SOURCES: Mutex<Vec<(Value, Arc<Source>)>> = Mutex::new(Vec::new());
        let user = &config.auth_info;
        let has_token = user.token.as_ref().is_some_and(|token| !token.expose_secret().is_empty());
        let has_others = [&user.username, &user.client_certificate, &user.client_certificate_data]
            .into_iter()
            .any(|field| field.as_ref().is_some_and(|text| !text.is_empty()));
        let file = user.token_file.clone().filter(|path| !has_token || Path::new(path).exists());
        let origin = match (file, &user.exec) {
            (Some(path), _) => Origin::TokenFile(path),
            (None, Some(exec)) if !has_token && !has_others => Origin::Plugin(exec.clone().into()),
            _ => return None,
        };
        let key = json!([config.cluster_url.to_string(), user.token_file, user.exec]);
        let mut sources = SOURCES.lock();
        if let Some((_, source)) = sources.iter().find(|(other, _)| *other == key) {
            return Some(source.clone());
        }
        let source = Arc::new(Self { origin, latest: Mutex::default() });
        sources.push((key, source.clone()));
        Some(source)
    }

    /// Returns the current credential, or fetches one if that has expired or is the `rejected` one.
    pub fn get(&self, rejected: Option<&Arc<Credential>>) -> Fetch {
        let is_valid = |credential: &Arc<Credential>| {
            credential.expiry.is_none_or(|expiry| SystemClock.now() < expiry)
                && rejected.is_none_or(|rejected| !Arc::ptr_eq(rejected, credential))
        };
        let mut latest = self.latest.lock();
        let mut previous = None;
        let mut failures = 1;
        if let Some(fetch) = &*latest {
            match fetch.peek() {
                Some(Ok(stale)) if !is_valid(stale) => previous = Some(stale.clone()),
                Some(Err(error)) if error.time.elapsed() >= RETRY_DELAY => {
                    failures += error.failures
                }
                _ => return fetch.clone(),
            }
        }
        let origin = self.origin.clone();
        let fetch = async move {
            let result = match origin {
                Origin::Plugin(exec) => plugin::run(&exec).await,
                Origin::TokenFile(path) => read_token_file(&path, previous.as_deref()),
            };
            result.map(Arc::new).map_err(|error| FetchError {
                message: format!("{error:#}"),
                time: Instant::now(),
                failures,
            })
        };
        latest.insert(fetch.boxed().shared()).clone()
    }
}

impl fmt::Display for Source {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Origin::Plugin(exec) => {
                let program = exec.command.as_deref().unwrap_or_default();
                write!(formatter, "the credential plugin {program}")
            }
            Origin::TokenFile(path) => write!(formatter, "the token file {path}"),
        }
    }
}

/// Keeps the `previous` token while the file is missing or is being replaced.
fn read_token_file(path: &str, previous: Option<&Credential>) -> anyhow::Result<Credential> {
    let read = || {
        let token = std::fs::read_to_string(path)?;
        ensure!(!token.trim().is_empty(), "it is empty");
        build_authorization(&token)
    };
    let authorization = read()
        .or_else(|error| previous.and_then(|old| old.authorization.clone()).ok_or(error))
        .with_context(|| format!("cannot read the token file {path}"))?;
    let expiry = Some(SystemClock.now() + TOKEN_FILE_PERIOD);
    Ok(Credential { authorization: Some(authorization), certificate: None, expiry })
}
