//! Access for people: a kubeconfig with all that it needs, and a file of it that stays good.
//!
//! In: the server's address, a user, the clock. Out: the text; the file, replaced as a whole before its certificate ends. Never: a
//! file that others can read.

use std::{convert::Infallible, path::PathBuf, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::Timestamp;

use super::{Error, Pki, certificate_der, files, issue::Period};
use crate::clock::{self, Clock};

/// How often the certificate in a kubeconfig file is compared with the clock, which may be set at any time.
pub const LOOK_AGAIN: Duration = Duration::from_secs(60);

impl Pki {
    /// A kubeconfig with embedded data for `server` (`host:port`, or a URL).
    ///
    /// # Errors
    /// When the names do not fit into a certificate.
    pub fn kubeconfig(&self, server: &str, user: &str, groups: &[&str]) -> Result<String, Error> {
        Ok(self.kubeconfig_at(server, user, groups, clock::now())?.0)
    }

    /// Also says how long it is good.
    fn kubeconfig_at(&self, server: &str, user: &str, groups: &[&str], now: Timestamp) -> Result<(String, Period), Error> {
        let (certificate, key) = self.sign_client(user, groups, now)?;
        let period = Period::of(&certificate_der(&certificate)?)?;
        let server = if server.starts_with("https://") { server.to_owned() } else { format!("https://{server}") };
        let encode = |pem: &str| STANDARD.encode(pem);
        // JSON strings are YAML strings, so names need no rules of their own.
        let quote = |text: &str| piecework_json::Value::from(text).to_string();
        let (server, user) = (quote(&server), quote(user));
        let (ca, certificate, key) = (encode(&self.ca_pem), encode(&certificate), encode(&key));
        let text = format!(
            "apiVersion: v1\nkind: Config\nclusters:\n- name: piecework\n  cluster:\n    server: {server}\n    certificate-authority-data: {ca}\n\
             users:\n- name: {user}\n  user:\n    client-certificate-data: {certificate}\n    client-key-data: {key}\n\
             contexts:\n- name: piecework\n  context:\n    cluster: piecework\n    user: {user}\n    namespace: default\ncurrent-context: piecework\n"
        );
        Ok((text, period))
    }
}

/// A user and the groups.
type User = (&'static str, &'static [&'static str]);

/// The kubeconfig of a running server's administrator.
pub struct KubeconfigFile {
    pki: Pki,
    path: PathBuf,
    server: String,
    user: User,
    /// Of the certificate that was written last.
    written: Option<Period>,
}

impl KubeconfigFile {
    /// Writes nothing yet. `server`: `host:port`.
    #[must_use]
    pub fn new(pki: Pki, path: PathBuf, server: String, user: User) -> Self {
        KubeconfigFile { pki, path, server, user, written: None }
    }

    /// Writes the file (0600) if it is not there or was not written yet, or if its certificate is to be renewed. Answers whether it did.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn renew(&mut self, now: Timestamp) -> Result<bool, Error> {
        if self.written.is_some_and(|period| !period.is_due(now)) && self.path.exists() {
            return Ok(false);
        }
        let (text, period) = self.pki.kubeconfig_at(&self.server, self.user.0, self.user.1, now)?;
        files::write_private(&self.path, &text)?;
        self.written = Some(period);
        Ok(true)
    }

    /// Renews it whenever the clock says so. Ends only when dropped.
    pub async fn keep(&mut self, clock: &Clock) -> Infallible {
        loop {
            tokio::time::sleep(LOOK_AGAIN).await;
            match self.renew(clock()) {
                Ok(false) => {}
                Ok(true) => tracing::info!("{} has a new certificate; copies of the file are to be made again", self.path.display()),
                Err(error) => tracing::error!(%error, "the administrator's certificate was not renewed; trying again"),
            }
        }
    }
}
