//! How much the store may hold. All objects lie in memory: without a limit, clients that create and never delete end the server.
//!
//! Two limits count: one of stored bytes, and one of the memory that the process holds, with its controllers and its node. The one does
//! not tell the other: a volume of 30 bytes takes 3,300 in a Pod that is decoded (ADR 0031).
//!
//! In: who writes, and whether that makes an object or makes one larger. Out: leave, or 429 with `Retry-After`. Never: a refusal of what
//! makes room (deletions, finalizers that go), or of what controllers and nodes report about work that was accepted.
//!
//! Writes that are under way are not counted, so the limit may be passed by as many objects as there are seats (`flow_control::seats`).

use piecework_api::status::Status;
use piecework_store::Held;

use super::Storage;
use crate::{
    error::{FULL_RETRY_SECONDS, Outcome},
    identity::{self, Identity, node_name},
};

/// Bytes of objects in the store from which on it counts as full, unless `--store-limit` says otherwise.
pub const STORE_LIMIT_BYTES: usize = 1 << 30;
/// One in so many parts of that limit comes on top as a reserve: for the Pods of Jobs that were accepted, for small changes of what exists,
/// and for those who have not filled the store.
pub const RESERVE_PARTS: usize = 4;
/// Objects of one kind in one namespace have not filled the store while they take less than one in so many parts of its limit.
pub const MODEST_PARTS: usize = 64;
/// Bytes by which an object grows that is suspended, cordoned or given a time to live, with room to spare: such changes make room.
pub const SMALL_GROWTH_BYTES: usize = 1024;

/// An object may take so many times its stored bytes in memory; reckoned with where the question is who has filled that.
pub const DECODED_TIMES_STORED: usize = 128;
/// What the names of the components in the server's process begin with.
const COMPONENTS: &str = "system:piecework:";

/// How much memory the process may hold. It has a reserve on top, as the store's limit has.
pub struct MemoryLimit {
    pub bytes: usize,
    /// Bytes that it holds now; asked for every write that takes room.
    pub held: Box<dyn Fn() -> usize + Send + Sync>,
}

/// How a write takes room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Growth {
    NewObject,
    /// By so many bytes.
    LargerObject(usize),
}

/// 429 when the store is too full for this write of the object under `key`.
pub(crate) fn check(storage: &Storage, by: &Identity, key: &str, growth: Growth) -> Outcome<()> {
    let (held, limit) = (storage.store.held(key.trim_end_matches(|letter| letter != '/')), limit(storage));
    let advice = "delete what is not needed any more, or start the server with a higher";
    let refusal = |message: String| Err(Status::too_many_requests(message, FULL_RETRY_SECONDS).into());
    if !allows(held, limit, by, growth) {
        let Held { all, in_directory } = held;
        return refusal(format!(
            "the store is full: its objects take {all} bytes ({in_directory} those of this kind and namespace), and the limit is {limit}; \
             {advice} --store-limit"
        ));
    }
    let Some(memory) = storage.memory_limit.get() else { return Ok(()) };
    let (all, limit) = ((memory.held)(), memory.bytes);
    if allows(Held { all, in_directory: held.in_directory.saturating_mul(DECODED_TIMES_STORED) }, limit, by, growth) {
        return Ok(());
    }
    refusal(format!("the server's memory is full: it holds {all} bytes, and the limit is {limit}; {advice} --memory-limit"))
}

fn allows(held: Held, limit: usize, by: &Identity, growth: Growth) -> bool {
    // A server that is full has to start all the same.
    if held.all < limit || by.user == Identity::server().user {
        return true;
    }
    let reserve = held.all - limit < limit / RESERVE_PARTS;
    let modest = held.in_directory < limit / MODEST_PARTS;
    let component = by.user.starts_with(COMPONENTS) || node_name(by).is_some();
    match growth {
        // Without a Lease or a Node nobody would be there to clear up.
        Growth::NewObject if component => reserve || modest,
        Growth::LargerObject(_) if component => true,
        Growth::LargerObject(bytes) if bytes <= SMALL_GROWTH_BYTES => reserve || identity::all_powerful(by),
        Growth::NewObject | Growth::LargerObject(_) => reserve && modest,
    }
}

fn limit(storage: &Storage) -> usize {
    storage.store_limit.get().copied().unwrap_or(STORE_LIMIT_BYTES)
}

/// What is held and its limits, in the Prometheus text format.
pub(crate) fn metrics(storage: &Storage) -> String {
    let gauge = |name: &str, help: &str, bytes: usize| piecework_telemetry::metrics::encode_gauge(name, help, bytes as u64);
    let memory = storage.memory_limit.get().map(|memory| {
        gauge("piecework_memory_bytes", "Process memory, excluding file-backed pages", (memory.held)())
            + &gauge("piecework_memory_limit_bytes", "Memory usage at which writes are restricted", memory.bytes)
    });
    gauge("piecework_store_bytes", "Total size of the stored objects", storage.store.held("").all)
        + &gauge("piecework_store_limit_bytes", "Store size at which writes are restricted", limit(storage))
        + &memory.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use piecework_json::json;

    use super::*;
    use crate::tests::{CONFIGMAPS, JOBS, configmap, job, server};

    #[test]
    fn who_may_write_beyond_the_limit() {
        // Nearly full. With a reserve, and without one: filled by others, and by these very objects.
        let states = [(6399, 6399), (6400, 99), (7999, 100), (8000, 0), (8000, 100)].map(|(all, in_directory)| Held { all, in_directory });
        let growths = [Growth::NewObject, Growth::LargerObject(SMALL_GROWTH_BYTES), Growth::LargerObject(SMALL_GROWTH_BYTES + 1)];
        let rows = [
            (Identity::new("admin", &["system:masters"]), ["yy---", "yyyyy", "yy---"]),
            (Identity::new("system:serviceaccount:piecework:x", &[]), ["yy---", "yyy--", "yy---"]),
            (Identity::new("system:piecework:controllers", &[]), ["yyyy-", "yyyyy", "yyyyy"]),
            (Identity::new("system:node:n", &["system:nodes"]), ["yyyy-", "yyyyy", "yyyyy"]),
            (Identity::server(), ["yyyyy"; 3]),
        ];
        for (by, expected) in rows {
            let answers = |growth| String::from_iter(states.map(|held| if allows(held, 6400, &by, growth) { 'y' } else { '-' }));
            assert_eq!(growths.map(answers), expected, "{}", by.user);
        }
    }

    #[tokio::test]
    async fn a_full_store_refuses_what_is_new_until_room_is_made() {
        let server = server().await;
        let (large, small) = (format!("{CONFIGMAPS}/large"), format!("{CONFIGMAPS}/small"));
        let limit = server.api.storage.store.held("").all + 10_000;
        let data = |bytes: usize| json!({"data": {"a": "x".repeat(bytes)}});
        server.api.limit_store(limit);
        server.post(CONFIGMAPS, &configmap("small", json!({}))).await.expect(201);
        server.post(CONFIGMAPS, &configmap("large", json!({}))).await.expect(201);
        server.merge(&large, &data(10_000)).await.expect(200);

        let refused = server.post(CONFIGMAPS, &configmap("new", json!({}))).await;
        assert!(refused.expect(429)["message"].as_str().is_some_and(|message| message.contains("--store-limit")));
        assert_eq!(refused.headers["retry-after"], "1");
        assert!(server.get("/metrics").await.text.contains(&format!("\npiecework_store_limit_bytes {limit}\n")));
        server.post(JOBS, &job("of-somebody-else")).await.expect(201);

        server.merge(&small, &data(2 * SMALL_GROWTH_BYTES)).await.expect(429);
        server.merge(&small, &data(100)).await.expect(200);
        server.delete(&large, None).await.expect(200);
        server.post(CONFIGMAPS, &configmap("new", json!({}))).await.expect(201);
    }

    #[tokio::test]
    async fn so_does_a_full_memory() {
        const LIMIT: usize = 1 << 20;
        let (server, held) = (server().await, Arc::new(AtomicUsize::new(0)));
        server.post(CONFIGMAPS, &configmap("old", json!({}))).await.expect(201);
        let shared = Arc::clone(&held);
        server.api.limit_memory(MemoryLimit { bytes: LIMIT, held: Box::new(move || shared.load(Ordering::Relaxed)) });
        // (bytes held, the answers to a kind of which there are some and to one of which there is none)
        for (bytes, codes) in [(2 * LIMIT, [429, 429]), (LIMIT, [429, 201]), (LIMIT - 1, [201, 201])] {
            held.store(bytes, Ordering::Relaxed);
            let answer = server.post(CONFIGMAPS, &configmap("new", json!({}))).await.expect(codes[0]);
            assert!(answer["message"].as_str().is_none_or(|message| message.ends_with("--memory-limit")), "{answer}");
            server.post(JOBS, &job(&format!("at-{bytes}"))).await.expect(codes[1]);
            assert!(server.get("/metrics").await.text.contains(&format!("\npiecework_memory_bytes {bytes}\n")));
        }
    }
}
