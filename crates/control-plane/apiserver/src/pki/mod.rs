//! Manages the cluster CA in `DIR/pki`, server and client certificates, and kubeconfigs.
//!
//! The CA is created once; other certificates are issued in memory and renewed. Private keys are
//! readable only by their owner, and TLS configurations trust only the cluster CA.

mod bundle;
mod error;
mod files;
mod issue;
mod kubeconfig;
mod renewal;
mod request;
mod shared;
mod subject;
mod tls;
mod token_key;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

pub use error::Error;
use error::invalid;
use jiff::Timestamp;
pub use kubeconfig::KubeconfigFile;
use piecework_fs::Durability;
use rcgen::{CertificateParams, Issuer, KeyPair};
use renewal::{IssuedCertificate, RenewingCertificate};
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::ResolvesServerCert,
};
use tls::ClientAuth;
pub(crate) use token_key::ALGORITHM as TOKEN_ALGORITHM;
pub use token_key::TokenKey;

use crate::clock;

/// Common name of the CA.
const CA_NAME: &str = "piecework-ca";
/// Names and addresses that every server certificate has.
const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The certificate authority of one data directory.
#[derive(Clone)]
pub struct Pki {
    /// The certificates of `ca.crt`, the signing CA first. Only that one authenticates peers of the
    /// API server; the others are published for clients.
    pub ca_pem: String,
    directory: PathBuf,
    ca_key_pem: String,
    durability: Durability,
}

impl Pki {
    /// Opens `dir/pki`, creating the directory (0700), CA key (0600) and certificate if they are
    /// missing.
    ///
    /// # Errors
    ///
    /// Returns [`Error::File`] on I/O errors, and [`Error::Directory`] if the key is missing or the
    /// CA is invalid or about to expire.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        Self::open_with(dir, Durability::Synced)
    }

    /// Like [`Pki::open`], for a cluster that does not survive a power loss. No file is synced.
    ///
    /// # Errors
    ///
    /// Fails under the same conditions as [`Pki::open`].
    pub fn open_temporary(dir: &Path) -> Result<Self, Error> {
        Self::open_with(dir, Durability::Unsynced)
    }

    fn open_with(dir: &Path, durability: Durability) -> Result<Self, Error> {
        let directory = dir.join("pki");
        files::create_private_directory(&directory, durability)?;
        let certificate = directory.join("ca.crt");
        let key = directory.join("ca.key");
        // The certificate is written last: without it, the key was never used.
        let (ca_pem, ca_key_pem) = match files::read(&certificate)? {
            Some(ca_pem) => {
                let key_path = key.display();
                let key_pem = files::read(&key)?.ok_or_else(|| {
                    Error::Directory(format!(
                        "{key_path} is missing; restore it, or remove {}",
                        directory.display()
                    ))
                })?;
                (ca_pem, key_pem)
            }
            None => {
                // The certificate may just have been lost. It can be recovered from any kubeconfig
                // but the key cannot, so back it up.
                if let Some(old) = files::read(&key)? {
                    let backup = directory.join("ca.key.old");
                    files::write_private(&backup, &old, durability)?;
                    tracing::warn!(
                        "{} is missing; generating a new CA and saving the old key as {}",
                        certificate.display(),
                        backup.display()
                    );
                }
                let (ca_pem, key_pem) = issue::generate_ca(CA_NAME, clock::now())?;
                files::write_private(&key, &key_pem, durability)?;
                files::write_private(&certificate, &ca_pem, durability)?;
                (ca_pem, key_pem)
            }
        };
        let with_hint = |error: Error| {
            Error::Directory(format!(
                "{}: {error}; restore it, or remove {}",
                certificate.display(),
                directory.display()
            ))
        };
        let ca_pem = bundle::normalize(&ca_pem, &ca_key_pem).map_err(with_hint)?;
        let pki = Pki { ca_pem, directory: directory.clone(), ca_key_pem, durability };
        pki.load_issuer().map_err(with_hint)?;
        if issue::ValidityPeriod::from_certificate(&parse_certificate_pem(&pki.ca_pem)?)?
            .expires_soon(clock::now())
        {
            return Err(Error::Directory(format!(
                "the CA certificate {} has expired or expires soon according to the system clock \
                 ({:.0}); if the clock is correct, stop everything that uses the CA and remove {}",
                certificate.display(),
                clock::now(),
                pki.directory.display()
            )));
        }
        Ok(pki)
    }

    fn load_issuer(&self) -> Result<Issuer<'static, KeyPair>, Error> {
        let key = KeyPair::from_pem(&self.ca_key_pem).map_err(invalid("the CA's private key"))?;
        Issuer::from_ca_cert_pem(&self.ca_pem, key).map_err(invalid("the CA's certificate"))
    }

    fn sign(&self, params: &CertificateParams) -> Result<(String, String), Error> {
        issue::sign(params, &self.load_issuer()?)
    }

    /// Loads the ServiceAccount token signing key, creating `service-accounts.key` (0600) if it is
    /// missing.
    ///
    /// # Errors
    ///
    /// Returns [`Error::File`] on I/O errors and [`Error::Directory`] if the key is malformed.
    pub fn load_token_key(&self) -> Result<TokenKey, Error> {
        let path = self.directory.join("service-accounts.key");
        let pem = match files::read(&path)? {
            Some(pem) => pem,
            None => {
                let pem = TokenKey::generate()?;
                files::write_private(&path, &pem, self.durability)?;
                pem
            }
        };
        let with_hint = |error: Error| {
            format!(
                "{}: {error}; restore it, or remove it to invalidate all tokens",
                path.display()
            )
        };
        TokenKey::from_pem(&pem).map_err(|error| Error::Directory(with_hint(error)))
    }

    /// Issues a certificate for CN=user, O=groups and returns (certificate PEM, key PEM).
    ///
    /// # Errors
    ///
    /// Returns [`Error::Rejected`] if `user` is empty or there are too many groups.
    pub fn issue_client_certificate(
        &self,
        user: &str,
        groups: &[&str],
    ) -> Result<(String, String), Error> {
        self.sign_client(user, groups, clock::now())
    }

    fn sign_client(
        &self,
        user: &str,
        groups: &[&str],
        now: Timestamp,
    ) -> Result<(String, String), Error> {
        let (certificate, key) = self.sign(&issue::build_client_params(user, now)?)?;
        let ca_key =
            KeyPair::from_pem(&self.ca_key_pem).map_err(invalid("the CA's private key"))?;
        let der = subject::replace(&parse_certificate_pem(&certificate)?, user, groups, &ca_key)?;
        Ok((encode_pem("CERTIFICATE", &der), key))
    }

    /// Builds a server TLS configuration for `names` and loopback. Client certificates are
    /// optional.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if a name is not a host name or address.
    pub fn build_server_config(&self, names: &[String]) -> Result<rustls::ServerConfig, Error> {
        self.build_listener_config(names, ClientAuth::Optional)
    }

    /// Builds the TLS configuration of the built-in node agent, which requires a client
    /// certificate.
    ///
    /// # Errors
    ///
    /// Fails under the same conditions as [`Pki::build_server_config`].
    pub fn build_agent_config(&self, names: &[String]) -> Result<rustls::ServerConfig, Error> {
        self.build_listener_config(names, ClientAuth::Required)
    }

    fn build_listener_config(
        &self,
        names: &[String],
        client_auth: ClientAuth,
    ) -> Result<rustls::ServerConfig, Error> {
        let certificates = self.build_server_resolver(names)?;
        tls::build_server_config(
            vec![parse_certificate_pem(&self.ca_pem)?],
            certificates,
            client_auth,
        )
    }

    fn build_server_resolver(&self, names: &[String]) -> Result<Arc<RenewingCertificate>, Error> {
        let mut all_names: Vec<String> =
            LOOPBACK_NAMES.iter().map(|name| (*name).to_owned()).collect();
        all_names.extend(names.iter().cloned());
        all_names.sort();
        all_names.dedup();
        let pki = self.clone();
        let sign = move |now: Timestamp| pki.sign(&issue::build_server_params(&all_names, now)?);
        let initial = IssuedCertificate::parse(&sign(clock::now())?)?;
        Ok(Arc::new(RenewingCertificate::new(initial, sign)))
    }

    /// Builds a client TLS configuration that trusts only this CA and presents a certificate for
    /// CN=user, O=groups.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Rejected`] if `user` is empty or there are too many groups, and
    /// [`Error::Invalid`] if signing fails.
    pub fn build_client_config(
        &self,
        user: &str,
        groups: &[&str],
    ) -> Result<rustls::ClientConfig, Error> {
        let certificates = self.build_client_resolver(user, groups)?;
        tls::build_client_config(parse_certificate_pem(&self.ca_pem)?, certificates)
    }

    fn build_client_resolver(
        &self,
        user: &str,
        groups: &[&str],
    ) -> Result<Arc<RenewingCertificate>, Error> {
        let pki = self.clone();
        let user = user.to_owned();
        let groups: Vec<String> = groups.iter().map(|group| (*group).to_owned()).collect();
        let sign = move |now: Timestamp| {
            let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
            pki.sign_client(&user, &groups, now)
        };
        let initial = IssuedCertificate::parse(&sign(clock::now())?)?;
        Ok(Arc::new(RenewingCertificate::new(initial, sign)))
    }

    /// Builds the TLS configuration of a joined node agent, which requires a client certificate
    /// from any CA in `ca_pem`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if `ca_pem` is malformed or contains no certificate.
    pub fn build_joined_agent_config(
        ca_pem: &str,
        certificates: Arc<dyn ResolvesServerCert>,
    ) -> Result<rustls::ServerConfig, Error> {
        tls::build_server_config(bundle::parse(ca_pem)?, certificates, ClientAuth::Required)
    }
}

fn parse_certificate_pem(pem: &str) -> Result<CertificateDer<'static>, Error> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(invalid("certificate"))
}

fn encode_pem(label: &str, der: &[u8]) -> String {
    let config = ::pem::EncodeConfig::new().set_line_ending(::pem::LineEnding::LF);
    ::pem::encode_config(&::pem::Pem::new(label, der), config)
}

fn parse_key_pem(pem: &str) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(invalid("private key"))
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
