//! How much the store may hold. All objects lie in memory: without a limit, clients that create and never delete end the server.
//!
//! In: who writes, and whether that makes an object or makes one larger. Out: leave, or 429 with `Retry-After`. Never: a refusal of what
//! makes room (deletions, finalizers that go), or of what controllers and nodes report about work that was accepted.
//!
//! Writes that are under way are not counted, so the limit may be passed by as many objects as there are seats (`fairness`).

use piecework_api::status::Status;
use piecework_store::Held;

use crate::{
    access::{self, nodes},
    authentication::Identity,
    failure::Outcome,
    fairness::FULL_RETRY_SECONDS,
    state::State,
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

/// What the names of the components in the server's process begin with.
const COMPONENTS: &str = "system:piecework:";

/// How a write takes room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Growth {
    NewObject,
    /// By so many bytes.
    LargerObject(usize),
}

/// 429 when the store is too full for this write of the object under `key`.
pub(crate) fn check(state: &State, by: &Identity, key: &str, growth: Growth) -> Outcome<()> {
    let (held, limit) = (state.store.held(key.trim_end_matches(|letter| letter != '/')), limit(state));
    if allows(held, limit, by, growth) {
        return Ok(());
    }
    let message = format!(
        "the store is full: its objects take {} bytes ({} those of this kind and namespace), and the limit is {limit}; delete what is not \
         needed any more, or start the server with a higher --store-limit",
        held.all, held.in_directory
    );
    Err(Status::too_many_requests(message, FULL_RETRY_SECONDS).into())
}

fn allows(held: Held, limit: usize, by: &Identity, growth: Growth) -> bool {
    // A server that is full has to start all the same.
    if held.all < limit || by.user == Identity::server().user {
        return true;
    }
    let reserve = held.all - limit < limit / RESERVE_PARTS;
    let modest = held.in_directory < limit / MODEST_PARTS;
    let component = by.user.starts_with(COMPONENTS) || nodes::name_of(by).is_some();
    match growth {
        // Without a Lease or a Node nobody would be there to clear up.
        Growth::NewObject if component => reserve || modest,
        Growth::LargerObject(_) if component => true,
        Growth::LargerObject(bytes) if bytes <= SMALL_GROWTH_BYTES => reserve || access::all_powerful(by),
        Growth::NewObject | Growth::LargerObject(_) => reserve && modest,
    }
}

fn limit(state: &State) -> usize {
    state.store_limit.get().copied().unwrap_or(STORE_LIMIT_BYTES)
}

/// Both numbers, in the Prometheus text format.
pub(crate) fn metrics(state: &State) -> String {
    let gauge = |name: &str, help: &str, bytes: usize| format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name} {bytes}\n");
    gauge("piecework_store_bytes", "What the present objects take.", state.store.held("").all)
        + &gauge("piecework_store_limit_bytes", "From where on the store counts as full.", limit(state))
}

#[cfg(test)]
mod tests {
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
        let limit = server.api.state.store.held("").all + 10_000;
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
}
