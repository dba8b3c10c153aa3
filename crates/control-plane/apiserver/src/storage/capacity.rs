//! Limits the size of the store. All objects are held in memory, so unbounded creates would crash
//! the server.
//!
//! There are two limits: stored bytes, and the memory of the whole process including its
//! controllers and node agent. One does not predict the other: a 30-byte volume takes 3,300 bytes
//! in a decoded Pod (ADR 0031).
//!
//! Writes that grow a full store get 429 with `Retry-After`. Writes that free space, and updates by
//! controllers and nodes, are always allowed. In-flight writes are not counted, so a limit can be
//! exceeded by one object per seat (`flow_control::seats`).

use std::collections::BTreeSet;

use piecework_api::{kinds, status::Status};
use piecework_batch_api::team;
use piecework_store::StoreUsage;

use super::{Storage, keys, lookup, served_kinds};
use crate::{
    error::{ApiResult, OVERLOAD_RETRY_SECONDS},
    identity::{self, Identity, node_name},
};

/// Default size in bytes at which the store is full. `--store-limit` overrides it.
pub const STORE_LIMIT_BYTES: usize = 1 << 30;
/// The limit divided by this is a reserve on top of it, for the Pods of accepted Jobs, small
/// updates and small collections.
pub const RESERVE_DIVISOR: usize = 4;
/// A collection (one kind in one namespace) is small while it uses less than the limit divided by
/// this.
pub const SMALL_COLLECTION_DIVISOR: usize = 64;
/// Maximum growth in bytes of a small update. Enough to suspend, cordon or set a TTL, which helps
/// to free space.
pub const SMALL_GROWTH_BYTES: usize = 1024;
/// A team member's namespace may use the limit divided by this.
const MEMBER_SHARE_DIVISOR: usize = 4;

/// Worst-case ratio of decoded to stored size, used to attribute memory usage to a collection.
pub const DECODED_SIZE_FACTOR: usize = 128;
/// User name prefix of in-process components.
const COMPONENT_USER_PREFIX: &str = "system:piecework:";

/// A limit on process memory. Like the store limit, it has a reserve on top.
pub struct MemoryLimit {
    /// The limit in bytes.
    pub bytes: usize,
    /// Returns the current usage in bytes. Called for every write that grows the store.
    pub usage: Box<dyn Fn() -> usize + Send + Sync>,
}

/// The way in which a write grows the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Growth {
    NewObject,
    /// An existing object grows by this many bytes.
    LargerObject(usize),
}

/// Fails with 429 if the store or memory is too full for this write to `key`.
pub(crate) fn check(
    storage: &Storage,
    caller: &Identity,
    key: &str,
    growth: Growth,
) -> ApiResult<()> {
    let usage = storage.store.usage(key.trim_end_matches(|c| c != '/'));
    let limit = store_limit(storage);
    let hint = "delete unused objects or start the server with a higher";
    let reject =
        |message: String| Err(Status::too_many_requests(message, OVERLOAD_RETRY_SECONDS).into());
    if !allows(usage, limit, caller, growth) {
        let StoreUsage { total, in_directory } = usage;
        return reject(format!(
            "the store is full: its objects take {total} bytes ({in_directory} for this kind and \
             namespace), and the limit is {limit}; {hint} --store-limit"
        ));
    }
    let Some(memory) = storage.memory_limit.get() else { return Ok(()) };
    let total = (memory.usage)();
    let limit = memory.bytes;
    if allows(
        StoreUsage { total, in_directory: usage.in_directory.saturating_mul(DECODED_SIZE_FACTOR) },
        limit,
        caller,
        growth,
    ) {
        return Ok(());
    }
    reject(format!(
        "the server's memory is full: it uses {total} bytes, and the limit is {limit}; \
         {hint} --memory-limit"
    ))
}

/// Fails with 403 if `namespace` belongs to a team member and has used its share of the store.
pub(crate) async fn check_member_share(
    storage: &Storage,
    caller: &Identity,
    namespace: Option<&str>,
    growth: Growth,
) -> ApiResult<()> {
    let share = store_limit(storage) / MEMBER_SHARE_DIVISOR;
    let (Some(name), Some(namespaces)) = (namespace, kinds::by_kind("v1", "Namespace")) else {
        return Ok(());
    };
    if storage.store.usage(&keys::build_prefix(namespaces, None)).total < share {
        return Ok(());
    }
    served_kinds::refresh(storage).await?;
    let served = storage.kinds.current();
    // Several versions and groups can serve the same objects.
    let prefixes: BTreeSet<String> = kinds::kinds()
        .iter()
        .chain(served.custom_kinds().map(|kind| &**kind))
        .filter(|kind| kind.is_namespaced())
        .map(|kind| keys::build_prefix(kind, namespace))
        .collect();
    let used: usize = prefixes.iter().map(|prefix| storage.store.usage(prefix).in_directory).sum();
    if !allows(StoreUsage { total: used, in_directory: used }, share, caller, growth)
        && let Some(stored) = lookup::find(storage, namespaces, None, name).await?
        && team::read_annotation(&stored.object).is_some()
    {
        let message = format!(
            "the objects in the namespace {name} take {used} bytes, and a member's share of \
             --store-limit is {share}; delete unused objects"
        );
        return Err(Status::failure(403, "Forbidden", message).into());
    }
    Ok(())
}

fn allows(usage: StoreUsage, limit: usize, caller: &Identity, growth: Growth) -> bool {
    // The server must be able to start even when it is full.
    if usage.total < limit || caller.user == Identity::server().user {
        return true;
    }
    let within_reserve = usage.total - limit < limit / RESERVE_DIVISOR;
    let is_small_collection = usage.in_directory < limit / SMALL_COLLECTION_DIVISOR;
    let is_component =
        caller.user.starts_with(COMPONENT_USER_PREFIX) || node_name(caller).is_some();
    match growth {
        // Components need their Leases and Nodes in order to clean up.
        Growth::NewObject if is_component => within_reserve || is_small_collection,
        Growth::LargerObject(_) if is_component => true,
        Growth::LargerObject(bytes) if bytes <= SMALL_GROWTH_BYTES => {
            within_reserve || identity::is_superuser(caller)
        }
        Growth::NewObject | Growth::LargerObject(_) => within_reserve && is_small_collection,
    }
}

fn store_limit(storage: &Storage) -> usize {
    storage.store_limit.get().copied().unwrap_or(STORE_LIMIT_BYTES)
}

/// Returns usage and limits in the Prometheus text format.
pub(crate) fn encode_metrics(storage: &Storage) -> String {
    let gauge = |name: &str, help: &str, bytes: usize| {
        piecework_telemetry::metrics::encode_gauge(name, help, bytes as u64)
    };
    let memory = storage.memory_limit.get().map(|memory| {
        gauge(
            "piecework_memory_bytes",
            "Process memory, excluding file-backed pages",
            (memory.usage)(),
        ) + &gauge(
            "piecework_memory_limit_bytes",
            "Memory usage at which writes are restricted",
            memory.bytes,
        )
    });
    gauge(
        "piecework_store_bytes",
        "Total size of the stored objects",
        storage.store.usage("").total,
    ) + &gauge(
        "piecework_store_limit_bytes",
        "Store size at which writes are restricted",
        store_limit(storage),
    ) + &memory.unwrap_or_default()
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
    fn allows_writes_beyond_limit_by_caller_and_growth() {
        // Nearly full; within the reserve; beyond the reserve. The last two each with a small and a
        // large collection.
        let states = [(6399, 6399), (6400, 99), (7999, 100), (8000, 0), (8000, 100)]
            .map(|(total, in_directory)| StoreUsage { total, in_directory });
        let growths = [
            Growth::NewObject,
            Growth::LargerObject(SMALL_GROWTH_BYTES),
            Growth::LargerObject(SMALL_GROWTH_BYTES + 1),
        ];
        let rows = [
            (Identity::new("admin", &["system:masters"]), ["yy---", "yyyyy", "yy---"]),
            (Identity::new("system:serviceaccount:piecework:x", &[]), ["yy---", "yyy--", "yy---"]),
            (Identity::new("system:piecework:controllers", &[]), ["yyyy-", "yyyyy", "yyyyy"]),
            (Identity::new("system:node:n", &["system:nodes"]), ["yyyy-", "yyyyy", "yyyyy"]),
            (Identity::server(), ["yyyyy"; 3]),
        ];
        for (caller, expected) in rows {
            let decisions = |growth| {
                String::from_iter(
                    states
                        .map(|usage| if allows(usage, 6400, &caller, growth) { 'y' } else { '-' }),
                )
            };
            assert_eq!(growths.map(decisions), expected, "{}", caller.user);
        }
    }

    #[tokio::test]
    async fn full_store_rejects_creates_until_space_is_freed() {
        let server = server().await;
        let large = format!("{CONFIGMAPS}/large");
        let small = format!("{CONFIGMAPS}/small");
        let limit = server.api.storage.store.usage("").total + 10_000;
        let data = |bytes: usize| json!({"data": {"a": "x".repeat(bytes)}});
        server.api.limit_store(limit);
        server.post(CONFIGMAPS, &configmap("small", json!({}))).await.expect(201);
        server.post(CONFIGMAPS, &configmap("large", json!({}))).await.expect(201);
        server.merge(&large, &data(10_000)).await.expect(200);

        let rejected = server.post(CONFIGMAPS, &configmap("new", json!({}))).await;
        assert!(
            rejected.expect(429)["message"]
                .as_str()
                .is_some_and(|message| message.contains("--store-limit"))
        );
        assert_eq!(rejected.headers["retry-after"], "1");
        assert!(
            server
                .get("/metrics")
                .await
                .text
                .contains(&format!("\npiecework_store_limit_bytes {limit}\n"))
        );
        server.post(JOBS, &job("other-kind")).await.expect(201);

        server.merge(&small, &data(2 * SMALL_GROWTH_BYTES)).await.expect(429);
        server.merge(&small, &data(100)).await.expect(200);
        server.delete(&large, None).await.expect(200);
        server.post(CONFIGMAPS, &configmap("new", json!({}))).await.expect(201);
    }

    #[tokio::test]
    async fn a_member_cannot_fill_the_store() {
        const SHARE: usize = 500_000;
        let server = server().await;
        server.api.limit_store(SHARE * MEMBER_SHARE_DIVISOR);
        let metadata =
            json!({"name": "alice", "annotations": {(team::ACCOUNT_ANNOTATION): "alice:1001"}});
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        server.post("/api/v1/namespaces", &namespace).await.expect(201);
        for (path, codes) in
            [("/api/v1/namespaces/alice/configmaps", [403, 403]), (CONFIGMAPS, [201, 200])]
        {
            let large = format!("{path}/large");
            let data = |bytes: usize| json!({"data": {"a": "x".repeat(bytes)}});
            server.post(path, &configmap("large", json!({}))).await.expect(201);
            server.merge(&large, &data(SHARE)).await.expect(200);
            server.post(path, &configmap("new", json!({}))).await.expect(codes[0]);
            server.merge(&large, &data(SHARE + 2 * SMALL_GROWTH_BYTES)).await.expect(codes[1]);
        }
    }

    #[tokio::test]
    async fn full_memory_rejects_creates() {
        const LIMIT: usize = 1 << 20;
        let server = server().await;
        let usage = Arc::new(AtomicUsize::new(0));
        server.post(CONFIGMAPS, &configmap("old", json!({}))).await.expect(201);
        let shared = Arc::clone(&usage);
        server.api.limit_memory(MemoryLimit {
            bytes: LIMIT,
            usage: Box::new(move || shared.load(Ordering::Relaxed)),
        });
        // (memory usage, status codes for a populated and an empty collection)
        for (bytes, codes) in
            [(2 * LIMIT, [429, 429]), (LIMIT, [429, 201]), (LIMIT - 1, [201, 201])]
        {
            usage.store(bytes, Ordering::Relaxed);
            let response =
                server.post(CONFIGMAPS, &configmap("new", json!({}))).await.expect(codes[0]);
            assert!(
                response["message"]
                    .as_str()
                    .is_none_or(|message| message.ends_with("--memory-limit")),
                "{response}"
            );
            server.post(JOBS, &job(&format!("at-{bytes}"))).await.expect(codes[1]);
            assert!(
                server
                    .get("/metrics")
                    .await
                    .text
                    .contains(&format!("\npiecework_memory_bytes {bytes}\n"))
            );
        }
    }
}
