//! One authority for several servers: CA and token key lie in the store that they share, and every server keeps a copy in its files.
//!
//! In: a data directory, a store. Out: the directory, holding what the store holds. Never: an authority of another store replaced; half an
//! authority written. Who can read the store could read every Secret anyway (ADR 0021).

use std::path::Path;

use piecework_store::{Error as StoreError, Expect, Op, Store, Transaction};

use super::{CA_NAME, Error, Pki, TokenKey, files, issue};
use crate::clock;

/// Where the store keeps the authority: the file names below `pki`, the certificate last.
const FILES: [&str; 3] = ["ca.key", "service-accounts.key", "ca.crt"];
/// No API group is called so: the API never shows these keys.
const PREFIX: &str = "/pki/";

impl Pki {
    /// As `open`, with the authority of everybody who uses `store`. The first server gives its own.
    ///
    /// # Errors
    /// One line, also when `dir` holds the authority of another store.
    pub async fn open_shared(dir: &Path, store: &dyn Store) -> Result<Self, Error> {
        let directory = dir.join("pki");
        let own = files::read(&directory.join("ca.crt"))?;
        loop {
            let page = store.list(PREFIX, None, 0, None).await?;
            let text = |name: &str| {
                let entry = page.entries.iter().find(|entry| entry.key.strip_prefix(PREFIX) == Some(name));
                entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned())
            };
            if let Some(certificate) = text("ca.crt") {
                if own.as_ref().is_some_and(|own| *own != certificate) {
                    return Err(Error::Directory(format!(
                        "{} holds another CA than the store; to join the store's servers remove that directory",
                        directory.display()
                    )));
                }
                files::private_directory(&directory)?;
                for name in FILES {
                    let text = text(name).ok_or_else(|| Error::Directory(format!("the authority in the store lacks {name}")))?;
                    // The disk may be full.
                    if files::read(&directory.join(name))?.as_ref() != Some(&text) {
                        files::write_private(&directory.join(name), &text)?;
                    }
                }
                return Pki::open(dir);
            }
            let put = |(name, text): (&str, String)| Op::Put {
                key: format!("{PREFIX}{name}").into(),
                expect: Expect::Absent,
                value: text.into(),
            };
            let ops = FILES.into_iter().zip(proposal(dir)?).map(put).collect();
            match store.commit(Transaction { ops, relaxed: false }).await {
                // In the case of a conflict another server was first: its authority is everybody's.
                Ok(_) | Err(StoreError::Conflict { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// The texts of `FILES` that this server offers. New ones are not written: if another server's won, they would keep this one out.
fn proposal(dir: &Path) -> Result<Vec<String>, Error> {
    let path = |name| dir.join("pki").join(name);
    if files::read(&path("ca.key"))?.is_none() && files::read(&path("ca.crt"))?.is_none() {
        let (certificate, key) = issue::authority(CA_NAME, clock::now())?;
        return Ok(vec![key, TokenKey::generate()?, certificate]);
    }
    Pki::open(dir)?.token_key()?;
    let text = |name| files::read(&path(name))?.ok_or_else(|| Error::Directory(format!("{} is missing", path(name).display())));
    FILES.into_iter().map(text).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use piecework_store::{EmbeddedOptions, EmbeddedStore};

    #[tokio::test]
    async fn servers_of_one_store_have_one_authority() {
        let directory = tempfile::tempdir().unwrap();
        let place = |name: &str| directory.path().join(name);
        let store = EmbeddedStore::open(&place("store"), EmbeddedOptions::default()).unwrap();
        // As far as a server comes that is killed before its commit.
        proposal(&place("second")).unwrap();
        let first = Pki::open_shared(&place("first"), &*store).await.unwrap();
        let second = Pki::open_shared(&place("second"), &*store).await.unwrap();
        assert_eq!(first.ca_pem, second.ca_pem);
        assert_eq!(first.token_key().unwrap().id(), second.token_key().unwrap().id());
        let again = Pki::open_shared(&place("first"), &*store).await.unwrap();
        assert_eq!(again.ca_pem, first.ca_pem);
        Pki::open(&place("other")).unwrap();
        let refused = Pki::open_shared(&place("other"), &*store).await.map(drop).unwrap_err().to_string();
        assert!(refused.contains("another CA") && !refused.contains('\n'), "{refused}");
    }
}
