//! An embedded store in a data directory whose server has gone on with etcd.
//!
//! In: the data directory. Out: a mark, and a refusal where it is. Never: a start from such old state, or a copy of it: the agent would end
//! all newer Pods, and Jobs that have ended since would run again.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::holds_store;

/// Beside the store's file, so that it goes when another store is put there.
fn mark_of(state: &Path) -> PathBuf {
    state.join("store").join("superseded")
}

/// Call it when a server with etcd has taken the directory.
pub fn mark(state: &Path) -> anyhow::Result<()> {
    let mark = mark_of(state);
    if holds_store(state) && !mark.exists() {
        piecework_fs::private::write(&mark, "").with_context(|| format!("write {}", mark.display()))?;
    }
    Ok(())
}

/// # Errors
/// One line that says what to do.
pub fn refuse(state: &Path) -> anyhow::Result<()> {
    let mark = mark_of(state);
    if mark.try_exists().with_context(|| format!("look for {}", mark.display()))? {
        bail!(
            "the server of {} has gone on with etcd (--store; `etcdctl snapshot save`), so the store there is old; to use it all the same, remove {}",
            state.display(),
            mark.display()
        );
    }
    Ok(())
}
