//! Shares one CA and token key among the servers that use the same store.
//!
//! They are written to the store in one transaction, and each server keeps a copy on disk. A
//! different local CA is never overwritten. Anyone who can read the store can already read every
//! Secret (ADR 0021).

use std::path::Path;

use piecework_fs::Durability;
use piecework_store::{Error as StoreError, Expect, Op, Store, Transaction};

use super::{CA_NAME, Error, Pki, TokenKey, files, issue};
use crate::clock;

/// The shared files in `pki`. The certificate must be written last.
const FILES: [&str; 3] = ["ca.key", "service-accounts.key", "ca.crt"];
/// No API group has this name, so these keys are never served.
const PREFIX: &str = "/pki/";

impl Pki {
    /// Like [`Pki::open`], but uses the CA shared through `store`. The first server publishes its
    /// own.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Directory`] if `dir` holds a different CA or the stored one is incomplete,
    /// [`Error::Store`] if the store fails, and any error of [`Pki::open`].
    pub async fn open_shared(dir: &Path, store: &dyn Store) -> Result<Self, Error> {
        let directory = dir.join("pki");
        let local_ca = files::read(&directory.join("ca.crt"))?;
        loop {
            let page = store.list(PREFIX, None, 0, None).await?;
            let text = |name: &str| {
                let entry =
                    page.entries.iter().find(|entry| entry.key.strip_prefix(PREFIX) == Some(name));
                entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned())
            };
            if let Some(certificate) = text("ca.crt") {
                if local_ca.as_ref().is_some_and(|local_ca| *local_ca != certificate) {
                    return Err(Error::Directory(format!(
                        "the CA in {} differs from the one in the store; \
                         remove that directory to join the servers that use this store",
                        directory.display()
                    )));
                }
                files::create_private_directory(&directory, Durability::Synced)?;
                for name in FILES {
                    let text = text(name).ok_or_else(|| {
                        Error::Directory(format!("the CA in the store is missing {name}"))
                    })?;
                    // Skip unchanged files, because the disk may be full.
                    if files::read(&directory.join(name))?.as_ref() != Some(&text) {
                        files::write_private(&directory.join(name), &text, Durability::Synced)?;
                    }
                }
                return Pki::open(dir);
            }
            let put = |(name, text): (&str, String)| Op::Put {
                key: format!("{PREFIX}{name}").into(),
                expect: Expect::Absent,
                value: text.into(),
            };
            let ops = FILES.into_iter().zip(propose_files(dir)?).map(put).collect();
            match store.commit(Transaction { ops, relaxed: false }).await {
                // On a conflict another server published its CA first. The next iteration adopts
                // it.
                Ok(_) | Err(StoreError::Conflict { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Returns the contents of `FILES` that this server would publish. A new CA is not saved to disk,
/// because it would lock this server out if another one wins the race.
fn propose_files(dir: &Path) -> Result<Vec<String>, Error> {
    let path = |name| dir.join("pki").join(name);
    if files::read(&path("ca.key"))?.is_none() && files::read(&path("ca.crt"))?.is_none() {
        let (certificate, key) = issue::generate_ca(CA_NAME, clock::now())?;
        return Ok(vec![key, TokenKey::generate()?, certificate]);
    }
    Pki::open(dir)?.load_token_key()?;
    let text = |name| {
        files::read(&path(name))?
            .ok_or_else(|| Error::Directory(format!("{} is missing", path(name).display())))
    };
    FILES.into_iter().map(text).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use piecework_store::{EmbeddedOptions, EmbeddedStore};

    use super::*;

    #[tokio::test]
    async fn servers_sharing_a_store_share_a_ca() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let store = EmbeddedStore::open(&path("store"), EmbeddedOptions::default()).unwrap();
        // Simulates a server that is killed before it commits.
        propose_files(&path("second")).unwrap();
        let first = Pki::open_shared(&path("first"), &*store).await.unwrap();
        let second = Pki::open_shared(&path("second"), &*store).await.unwrap();
        assert_eq!(first.ca_pem, second.ca_pem);
        assert_eq!(first.load_token_key().unwrap().id(), second.load_token_key().unwrap().id());
        let reopened = Pki::open_shared(&path("first"), &*store).await.unwrap();
        assert_eq!(reopened.ca_pem, first.ca_pem);
        Pki::open(&path("other")).unwrap();
        let error =
            Pki::open_shared(&path("other"), &*store).await.map(drop).unwrap_err().to_string();
        assert!(
            error.contains("differs from the one in the store") && !error.contains('\n'),
            "{error}"
        );
    }
}
