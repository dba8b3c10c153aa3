//! Generates self-contained kubeconfigs and renews the administrator's file before its certificate
//! expires.

use std::{path::PathBuf, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::Timestamp;

use super::{Error, Pki, files, issue::ValidityPeriod, parse_certificate_pem};
use crate::clock::{self, Clock};

/// How often a kubeconfig file's certificate is checked for renewal. The wall clock can jump at any
/// time.
pub const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl Pki {
    /// Generates a kubeconfig with embedded credentials for `server` (`host:port` or a URL).
    ///
    /// # Errors
    ///
    /// Returns [`Error::Rejected`] if `user` is empty or there are too many groups, and
    /// [`Error::Invalid`] if signing fails.
    pub fn generate_kubeconfig(
        &self,
        server: &str,
        user: &str,
        groups: &[&str],
    ) -> Result<String, Error> {
        Ok(self.generate_kubeconfig_at(server, user, groups, clock::now())?.0)
    }

    /// Like `generate_kubeconfig`, but also returns the certificate's validity.
    fn generate_kubeconfig_at(
        &self,
        server: &str,
        user: &str,
        groups: &[&str],
        now: Timestamp,
    ) -> Result<(String, ValidityPeriod), Error> {
        let (certificate, key) = self.sign_client(user, groups, now)?;
        let period = ValidityPeriod::from_certificate(&parse_certificate_pem(&certificate)?)?;
        let server = if server.starts_with("https://") {
            server.to_owned()
        } else {
            format!("https://{server}")
        };
        let encode = |pem: &str| STANDARD.encode(pem);
        // JSON strings are valid YAML, so JSON escaping is enough.
        let quote = |text: &str| piecework_json::Value::from(text).to_string();
        let server = quote(&server);
        let user = quote(user);
        let ca = encode(&self.ca_pem);
        let certificate = encode(&certificate);
        let key = encode(&key);
        let text = format!(
            r"apiVersion: v1
kind: Config
clusters:
- name: piecework
  cluster:
    server: {server}
    certificate-authority-data: {ca}
users:
- name: {user}
  user:
    client-certificate-data: {certificate}
    client-key-data: {key}
contexts:
- name: piecework
  context:
    cluster: piecework
    user: {user}
    namespace: default
current-context: piecework
"
        );
        Ok((text, period))
    }
}

/// A user name and its groups.
type User = (&'static str, &'static [&'static str]);

/// The kubeconfig of a running server's administrator.
pub struct KubeconfigFile {
    pki: Pki,
    path: PathBuf,
    server: String,
    user: User,
    /// Validity of the most recently written certificate.
    validity: Option<ValidityPeriod>,
}

impl KubeconfigFile {
    /// Creates the handle without writing the file. `server` is `host:port`.
    #[must_use]
    pub fn new(pki: Pki, path: PathBuf, server: String, user: User) -> Self {
        KubeconfigFile { pki, path, server, user, validity: None }
    }

    /// Writes the file with mode 0600 on the first call, if it is missing or if its certificate
    /// needs renewal. Returns whether it was written.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate cannot be issued or the file cannot be written.
    pub fn renew(&mut self, now: Timestamp) -> Result<bool, Error> {
        if self.validity.is_some_and(|period| !period.needs_renewal(now)) && self.path.exists() {
            return Ok(false);
        }
        let (text, period) =
            self.pki.generate_kubeconfig_at(&self.server, self.user.0, self.user.1, now)?;
        files::write_private(&self.path, &text, self.pki.durability)?;
        self.validity = Some(period);
        Ok(true)
    }

    /// Renews the file whenever necessary. Runs until dropped.
    pub async fn run_renewal(&mut self, clock: &Clock) -> ! {
        loop {
            tokio::time::sleep(RENEWAL_CHECK_INTERVAL).await;
            match self.renew(clock()) {
                Ok(false) => {}
                Ok(true) => tracing::info!(
                    "renewed the certificate in {}; update any copies of this file",
                    self.path.display()
                ),
                Err(error) => {
                    tracing::error!(
                        %error,
                        "failed to renew the administrator's certificate; retrying"
                    )
                }
            }
        }
    }
}
