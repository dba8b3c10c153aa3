//! What a node keeps: its authority's certificate, its own certificates with their keys.
//!
//! In: a directory. Out: texts, read at start, replaced as a whole. Never: a file that others can read; a certificate without its key.

use std::path::{Path, PathBuf};

use crate::Error;
use crate::csr::Purpose;
use crate::identity::Identity;

const AUTHORITY: &str = "ca.crt";

/// The node's directory.
#[derive(Debug, Clone)]
pub struct Files {
    directory: PathBuf,
}

impl Files {
    /// Makes the directory (0700) when it is missing.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        let failed = |source| Error::File { context: format!("use directory {}", directory.display()), source };
        piecework_fs::private::make_directory(directory).map_err(failed)?;
        Ok(Files { directory: directory.to_owned() })
    }

    fn read(&self, name: &str) -> Result<Option<String>, Error> {
        let path = self.directory.join(name);
        piecework_fs::private::read(&path).map_err(|source| Error::File { context: format!("read {}", path.display()), source })
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        let path = self.directory.join(name);
        piecework_fs::private::write(&path, text).map_err(|source| Error::File { context: format!("write {}", path.display()), source })
    }

    /// The authority's certificate.
    pub fn authority(&self) -> Result<Option<String>, Error> {
        self.read(AUTHORITY)
    }

    pub fn write_authority(&self, pem: &str) -> Result<(), Error> {
        self.write(AUTHORITY, pem)
    }

    /// A certificate with its key; one that cannot be understood is as good as none.
    pub fn certificate(&self, purpose: Purpose) -> Result<Option<Identity>, Error> {
        let name = format!("{}.pem", purpose.name());
        Ok(self.read(&name)?.and_then(|text| match Identity::parse(&text) {
            Ok(identity) => Some(identity),
            Err(why) => {
                tracing::warn!("{} is not used: {why}", self.directory.join(&name).display());
                None
            }
        }))
    }

    pub fn write_certificate(&self, purpose: Purpose, identity: &Identity) -> Result<(), Error> {
        self.write(&format!("{}.pem", purpose.name()), &identity.pem)
    }
}
