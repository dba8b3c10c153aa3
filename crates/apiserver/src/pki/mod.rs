//! Own CA, server and client certificates under `DIR/pki`, kubeconfig; created once, reused and renewed.
//!
//! In: a data directory. Out: PEM texts and TLS configurations, always with the ring provider. Never: a private key readable by others; a
//! certificate of a CA that is not ours trusted.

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

pub use error::Error;
pub use kubeconfig::KubeconfigFile;
pub(crate) use token_key::ALGORITHM as TOKEN_ALGORITHM;
pub use token_key::TokenKey;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use jiff::Timestamp;
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::ResolvesServerCert,
};
use sha2::{Digest, Sha256};

use crate::clock;
use error::invalid;
use renewal::{Issued, Renewed};
use tls::ClientAuth;

/// Name of the CA in its certificate.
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
}

impl Pki {
    /// Opens `dir/pki`, creating directory (0700), CA key (0600) and certificate when they are missing.
    ///
    /// # Errors
    /// One line that says what cannot be read, written or understood.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        let directory = dir.join("pki");
        files::private_directory(&directory)?;
        let (certificate, key) = (directory.join("ca.crt"), directory.join("ca.key"));
        // The certificate is written last: without it, the key was never used.
        let (ca_pem, ca_key_pem) = match files::read(&certificate)? {
            Some(ca_pem) => {
                let shown = key.display();
                let key_pem = files::read(&key)?
                    .ok_or_else(|| Error::Directory(format!("{shown} is missing; restore it, or remove {}", directory.display())))?;
                (ca_pem, key_pem)
            }
            None => {
                // Or the certificate was lost, which every kubeconfig holds. Nothing else holds the key.
                if let Some(old) = files::read(&key)? {
                    let kept = directory.join("ca.key.old");
                    files::write_private(&kept, &old)?;
                    tracing::warn!(
                        "{} is missing: a new authority is made; the old one's key is {}",
                        certificate.display(),
                        kept.display()
                    );
                }
                let (ca_pem, key_pem) = issue::authority(CA_NAME, clock::now())?;
                files::write_private(&key, &key_pem)?;
                files::write_private(&certificate, &ca_pem)?;
                (ca_pem, key_pem)
            }
        };
        let advice =
            |error: Error| Error::Directory(format!("{}: {error}; restore it, or remove {}", certificate.display(), directory.display()));
        let ca_pem = bundle::normalize(&ca_pem, &ca_key_pem).map_err(advice)?;
        let pki = Pki { ca_pem, directory: directory.clone(), ca_key_pem };
        pki.issuer().map_err(advice)?;
        if issue::Period::of(&certificate_der(&pki.ca_pem)?)?.ends_soon(clock::now()) {
            return Err(Error::Directory(format!(
                "the CA certificate {} is at its end by this machine's clock ({:.0}); if that is right, stop everything that uses it and remove {}",
                certificate.display(),
                clock::now(),
                pki.directory.display()
            )));
        }
        Ok(pki)
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, Error> {
        let key = KeyPair::from_pem(&self.ca_key_pem).map_err(invalid("the CA's private key"))?;
        Issuer::from_ca_cert_pem(&self.ca_pem, key).map_err(invalid("the CA's certificate"))
    }

    fn sign(&self, params: &CertificateParams) -> Result<(String, String), Error> {
        issue::sign(params, &self.issuer()?)
    }

    /// The key that signs ServiceAccount tokens, made when it is missing (`service-accounts.key`, 0600).
    ///
    /// # Errors
    /// When the file cannot be read, written or understood.
    pub fn token_key(&self) -> Result<TokenKey, Error> {
        let path = self.directory.join("service-accounts.key");
        let pem = match files::read(&path)? {
            Some(pem) => pem,
            None => {
                let pem = TokenKey::generate()?;
                files::write_private(&path, &pem)?;
                pem
            }
        };
        let advice = |error: Error| format!("{}: {error}; restore it, or remove it to make all tokens invalid", path.display());
        TokenKey::from_pem(&pem).map_err(|error| Error::Directory(advice(error)))
    }

    /// A certificate for CN=user, O=groups: (certificate PEM, key PEM).
    ///
    /// # Errors
    /// When the names do not fit into a certificate.
    #[cfg(test)]
    pub fn client_certificate(&self, user: &str, groups: &[&str]) -> Result<(String, String), Error> {
        self.sign_client(user, groups, clock::now())
    }

    fn sign_client(&self, user: &str, groups: &[&str], now: Timestamp) -> Result<(String, String), Error> {
        let (certificate, key) = self.sign(&issue::client(user, now)?)?;
        let authority = KeyPair::from_pem(&self.ca_key_pem).map_err(invalid("the CA's private key"))?;
        let named = subject::replace(&certificate_der(&certificate)?, user, groups, &authority)?;
        Ok((pem("CERTIFICATE", &named), key))
    }

    /// A server's TLS configuration for `names` and loopback; asks clients for a certificate without demanding one.
    ///
    /// # Errors
    /// When a name is no host name or address, or the files cannot be written.
    pub fn server_config(&self, names: &[String]) -> Result<rustls::ServerConfig, Error> {
        self.server(names, ClientAuth::Optional)
    }

    /// Builds the TLS configuration of the built-in node agent, which requires a client certificate.
    ///
    /// # Errors
    /// As `server_config`.
    pub fn agent_config(&self, names: &[String]) -> Result<rustls::ServerConfig, Error> {
        self.server(names, ClientAuth::Required)
    }

    fn server(&self, names: &[String], client_auth: ClientAuth) -> Result<rustls::ServerConfig, Error> {
        let certificates = self.server_certificates(names)?;
        tls::server(vec![certificate_der(&self.ca_pem)?], certificates, client_auth)
    }

    /// The first is the one on disk, if that is good. Those that follow it while the server runs are not written: the next start makes its
    /// own.
    fn server_certificates(&self, names: &[String]) -> Result<Arc<Renewed>, Error> {
        let mut all: Vec<String> = LOOPBACK_NAMES.iter().map(|name| (*name).to_owned()).collect();
        all.extend(names.iter().cloned());
        all.sort();
        all.dedup();
        let base = self.directory.join(format!("server-{}", self.fingerprint(&all)));
        let (certificate, key) = (base.with_extension("crt"), base.with_extension("key"));
        let known = files::read(&certificate)?.zip(files::read(&key)?);
        let known = known.and_then(|texts| Issued::parse(&texts).ok()).filter(|known| !known.is_due(clock::now()));
        let pki = self.clone();
        let sign = move |now: Timestamp| pki.sign(&issue::server(&all, now)?);
        let first = match known {
            Some(known) => known,
            None => {
                let texts = sign(clock::now())?;
                files::write_private(&key, &texts.1)?;
                files::write_private(&certificate, &texts.0)?;
                Issued::parse(&texts)?
            }
        };
        Ok(Arc::new(Renewed::new(first, sign)))
    }

    /// A client's TLS configuration that trusts only this CA and shows a certificate for CN=user, O=groups.
    ///
    /// # Errors
    /// When the names do not fit into a certificate.
    pub fn client_config(&self, user: &str, groups: &[&str]) -> Result<rustls::ClientConfig, Error> {
        let certificates = self.client_certificates(user, groups)?;
        tls::client(certificate_der(&self.ca_pem)?, certificates)
    }

    fn client_certificates(&self, user: &str, groups: &[&str]) -> Result<Arc<Renewed>, Error> {
        let (pki, user) = (self.clone(), user.to_owned());
        let groups: Vec<String> = groups.iter().map(|group| (*group).to_owned()).collect();
        let sign = move |now: Timestamp| {
            let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
            pki.sign_client(&user, &groups, now)
        };
        let first = Issued::parse(&sign(clock::now())?)?;
        Ok(Arc::new(Renewed::new(first, sign)))
    }

    /// Builds the TLS configuration of a joined node agent, which requires a client certificate
    /// from any CA in `ca_pem`.
    ///
    /// # Errors
    /// When `ca_pem` is no certificate.
    pub fn agent_config_with(ca_pem: &str, certificates: Arc<dyn ResolvesServerCert>) -> Result<rustls::ServerConfig, Error> {
        tls::server(bundle::parse(ca_pem)?, certificates, ClientAuth::Required)
    }

    /// Distinguishes sets of names, and certificates of an earlier CA.
    fn fingerprint(&self, names: &[String]) -> String {
        let mut hash = Sha256::new();
        hash.update(self.ca_pem.as_bytes());
        for name in names {
            hash.update(name.as_bytes());
            hash.update([0]);
        }
        hex::encode(&hash.finalize()[..8])
    }
}

fn certificate_der(pem: &str) -> Result<CertificateDer<'static>, Error> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(invalid("certificate"))
}

fn pem(label: &str, der: &[u8]) -> String {
    let config = ::pem::EncodeConfig::new().set_line_ending(::pem::LineEnding::LF);
    ::pem::encode_config(&::pem::Pem::new(label, der), config)
}

fn key_der(pem: &str) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(invalid("private key"))
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
