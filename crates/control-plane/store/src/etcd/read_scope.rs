//! Lets the reads of one request share a round trip to etcd.

use std::cell::Cell;

use tokio::time::Instant;

use super::options::READ_INDEX_LIFETIME;

#[derive(Clone, Copy)]
enum ScopeState {
    Unread,
    CaughtUpAt(Instant),
    /// A commit has started. Later reads must see its result, or the write it conflicted with.
    Written,
}

tokio::task_local! {
    static SCOPE: Cell<ScopeState>;
}

/// Runs `request` so that usually only its first read waits for etcd.
///
/// Its reads still see every write that any server acknowledged before the request started, and
/// every write that this server has acknowledged since. Reads after a commit are not affected, nor
/// is the embedded store. `request` must use only one store.
pub fn with_read_scope<F: Future>(request: F) -> impl Future<Output = F::Output> {
    SCOPE.scope(Cell::new(ScopeState::Unread), request)
}

/// Returns whether the cache has recently caught up with etcd during the current request.
pub(super) fn has_caught_up() -> bool {
    matches!(
        SCOPE.try_with(Cell::get),
        Ok(ScopeState::CaughtUpAt(time)) if time.elapsed() < READ_INDEX_LIFETIME
    )
}

pub(super) fn record_catch_up() {
    let _ = SCOPE.try_with(|state| {
        if !matches!(state.get(), ScopeState::Written) {
            state.set(ScopeState::CaughtUpAt(Instant::now()));
        }
    });
}

pub(super) fn record_commit() {
    let _ = SCOPE.try_with(|state| state.set(ScopeState::Written));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn catch_up_counts_until_it_expires_or_the_request_writes() {
        record_catch_up();
        assert!(!has_caught_up(), "outside a scope");
        with_read_scope(async {
            assert!(!has_caught_up());
            record_catch_up();
            assert!(has_caught_up());
            tokio::time::advance(READ_INDEX_LIFETIME).await;
            assert!(!has_caught_up());
            record_commit();
            record_catch_up();
            assert!(!has_caught_up());
        })
        .await;
    }
}
