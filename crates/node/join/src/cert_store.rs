//! Stores a node's CA bundle, certificates and private keys.
//!
//! Files are readable only by their owner and replaced atomically. Each certificate shares a file
//! with its key.

use std::path::{Path, PathBuf};

use crate::{Error, csr::CertificatePurpose, identity::Identity};

const CA_FILE: &str = "ca.crt";

/// The directory that holds the node's certificates.
#[derive(Debug, Clone)]
pub struct CertStore {
    directory: PathBuf,
}

impl CertStore {
    /// Opens the directory, creating it with mode 0700 if needed.
    ///
    /// # Errors
    ///
    /// Returns [`Error::File`] if it cannot be created.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        let to_error = |source| Error::File {
            context: format!("use directory {}", directory.display()),
            source,
        };
        piecework_fs::private::make_directory(directory).map_err(to_error)?;
        Ok(CertStore { directory: directory.to_owned() })
    }

    fn read(&self, name: &str) -> Result<Option<String>, Error> {
        let path = self.directory.join(name);
        piecework_fs::private::read(&path)
            .map_err(|source| Error::File { context: format!("read {}", path.display()), source })
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        let path = self.directory.join(name);
        piecework_fs::private::write(&path, text)
            .map_err(|source| Error::File { context: format!("write {}", path.display()), source })
    }

    /// Reads the CA bundle, if there is one.
    ///
    /// # Errors
    ///
    /// Returns [`Error::File`] if reading fails.
    pub fn read_ca(&self) -> Result<Option<String>, Error> {
        self.read(CA_FILE)
    }

    /// Replaces the CA bundle.
    ///
    /// # Errors
    ///
    /// Returns [`Error::File`] if writing fails.
    pub fn write_ca(&self, pem: &str) -> Result<(), Error> {
        self.write(CA_FILE, pem)
    }

    /// Reads a certificate and its key. An invalid file is ignored with a warning.
    ///
    /// # Errors
    ///
    /// Returns [`Error::File`] if reading fails.
    pub fn read_certificate(&self, purpose: CertificatePurpose) -> Result<Option<Identity>, Error> {
        let name = format!("{}.pem", purpose.name());
        Ok(self.read(&name)?.and_then(|text| match Identity::parse(&text) {
            Ok(identity) => Some(identity),
            Err(reason) => {
                tracing::warn!(
                    "ignoring invalid certificate file {}: {reason}",
                    self.directory.join(&name).display()
                );
                None
            }
        }))
    }

    /// Replaces a certificate and its key.
    ///
    /// # Errors
    ///
    /// Returns [`Error::File`] if writing fails.
    pub fn write_certificate(
        &self,
        purpose: CertificatePurpose,
        identity: &Identity,
    ) -> Result<(), Error> {
        self.write(&format!("{}.pem", purpose.name()), &identity.pem)
    }
}
