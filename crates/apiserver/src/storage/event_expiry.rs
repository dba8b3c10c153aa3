//! Events are forgotten after a while (as upstream's `--event-ttl`), and sooner when there are very many: first those about what was
//! deleted.
//!
//! In: the store and the present instant. Out: expired Events deleted. Never: deletes another kind; a clock of its own.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::join_all;
use jiff::Timestamp;
use piecework_api::kinds;
use piecework_json::fields_of;
use piecework_store::{Entry, Error as StoreError, Expect, Held, Op, Transaction};
use serde::Deserialize;

use super::{Storage, deletion::DELETIONS_AT_ONCE, keys};
use crate::error::Outcome;

/// How long an Event is kept after it last happened.
pub const EVENT_TIME_TO_LIVE: Duration = Duration::from_secs(3600);
/// How often expired Events are looked for.
pub const EVENT_EXPIRY_INTERVAL: Duration = Duration::from_secs(30);
/// Most Events that outlive such a look; the namespaces with the most lose those that were written longest ago.
pub const EVENTS_KEPT: usize = 5000;
/// Most of those that are about objects which were deleted. Nothing else would be left of a hundred thousand Jobs, and they would push out
/// what is told of the Jobs that are there.
pub const EVENTS_OF_DELETED_KEPT: usize = 1000;
/// Once so many Events were found young enough, those that were written later are not looked at.
pub const EVENTS_LOOKED_AT: usize = 500;

/// Runs until the server is dropped.
pub(crate) fn spawn(storage: &Arc<Storage>) {
    let weak: Weak<Storage> = Arc::downgrade(storage);
    tokio::spawn(async move {
        let mut last: Option<Look> = None;
        loop {
            tokio::time::sleep(EVENT_EXPIRY_INTERVAL).await;
            let Some(storage) = weak.upgrade() else { return };
            if !last.as_ref().is_some_and(|last| last.still_holds(&storage, storage.now())) {
                last = expire(&storage, storage.now()).await.inspect_err(|error| tracing::warn!(%error, "deleting expired events")).ok();
            }
        }
    });
}

/// What one look at the Events has done and found.
pub(crate) struct Look {
    pub(crate) deleted: usize,
    /// Before it. Heartbeats make revisions all the time, but leave the store's size alone.
    held: Held,
    /// When the next one expires, at the latest after a time to live: so long can changes hide whose sizes cancel out.
    next_expiry: Timestamp,
}

impl Look {
    /// Whether another would find nothing. To read them all again would be a quarter of what an idle server does.
    fn still_holds(&self, storage: &Storage, now: Timestamp) -> bool {
        self.deleted == 0 && now <= self.next_expiry && storage.store.held(&prefix()) == self.held
    }
}

fn prefix() -> String {
    keys::collection(kinds::by_kind("v1", "Event").expect("Events are served"), None)
}

/// Deletes the Events whose last sign of life is older than the limit, and those that are too many.
pub(crate) async fn expire(storage: &Storage, now: Timestamp) -> Outcome<Look> {
    let prefix = prefix();
    let mut look = Look { deleted: 0, held: storage.store.held(&prefix), next_expiry: after_time_to_live(now) };
    let events = storage.store.list(&prefix, None, 0, None).await?.entries;
    let are_many = events.len() > EVENTS_OF_DELETED_KEPT;
    let is_deleted = |event: &Entry| are_many && involved_key(&event.value).is_some_and(|key| storage.store.size(&key) == 0);
    let (of_deleted, mut events): (Vec<_>, Vec<_>) = events.into_iter().partition(is_deleted);
    let (mut surplus, of_deleted) = part_surplus(of_deleted, &prefix, EVENTS_OF_DELETED_KEPT);
    events.extend(of_deleted);
    let (more, rest) = part_surplus(events, &prefix, EVENTS_KEPT);
    surplus.extend(more);
    let too_many = surplus.len();
    let (mut deletions, mut young) = (Vec::new(), 0);
    for (number, entry) in surplus.into_iter().chain(rest).enumerate() {
        if let Some(expiry) = (number >= too_many).then(|| expiry(&entry.value)).filter(|expiry| now <= *expiry) {
            look.next_expiry = look.next_expiry.min(expiry);
            young += 1;
            if young == EVENTS_LOOKED_AT {
                break;
            }
            continue;
        }
        deletions.push(Op::Delete { key: entry.key, expect: Expect::Revision(entry.mod_revision) });
    }
    for some in deletions.chunks(DELETIONS_AT_ONCE) {
        // A transaction each: an Event that was counted up meanwhile must not keep the others.
        for outcome in join_all(some.iter().map(|op| storage.store.commit(Transaction { ops: vec![op.clone()], relaxed: true }))).await {
            match outcome {
                Ok(_) => look.deleted += 1,
                Err(StoreError::Conflict { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(look)
}

/// Those that are too many, and the rest, each the oldest first. Nobody's Events go because another namespace has many.
fn part_surplus(mut events: Vec<Entry>, prefix: &str, most: usize) -> (Vec<Entry>, Vec<Entry>) {
    events.sort_unstable_by_key(|entry| entry.mod_revision);
    if events.len() <= most {
        return (Vec::new(), events);
    }
    let namespace = |entry: &Entry| {
        let place = entry.key.strip_prefix(prefix).unwrap_or_default();
        place.split('/').next().unwrap_or_default().to_owned()
    };
    let mut left: BTreeMap<String, usize> = BTreeMap::new();
    for event in &events {
        *left.entry(namespace(event)).or_default() += 1;
    }
    let share = share(left.values().copied().collect(), most);
    events.into_iter().partition(|event| {
        let left = left.entry(namespace(event)).or_default();
        let surplus = *left > share;
        *left -= usize::from(surplus);
        surplus
    })
}

/// How many each namespace may keep. `counts`: how many each has. What those with few leave free is for the others.
fn share(mut counts: Vec<usize>, mut room: usize) -> usize {
    counts.sort_unstable();
    for (number, count) in counts.iter().enumerate() {
        let share = room / (counts.len() - number);
        if *count > share {
            return share.max(1);
        }
        room -= count;
    }
    usize::MAX
}

/// The key of the object that a stored Event is about. None: it names no object of a kind that is served.
fn involved_key(stored: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Reference<'a> {
        api_version: &'a str,
        kind: &'a str,
        namespace: Option<&'a str>,
        name: &'a str,
    }
    let (_, text) = fields_of(str::from_utf8(stored).ok()?).find(|(name, _)| *name == "involvedObject")?;
    let Reference { api_version, kind, namespace, name } = serde_json::from_str(text).ok()?;
    Some(keys::object(kinds::by_kind(api_version, kind)?, namespace, name))
}

/// What is read of a stored Event. Hundreds are looked at each time.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Times<'a> {
    last_timestamp: Option<&'a str>,
    event_time: Option<&'a str>,
    #[serde(borrow)]
    series: Option<Series<'a>>,
    #[serde(borrow)]
    metadata: Metadata<'a>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Series<'a> {
    last_observed_time: Option<&'a str>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata<'a> {
    creation_timestamp: Option<&'a str>,
}

/// One whose times cannot be read stays, until it is one of too many.
fn expiry(stored: &[u8]) -> Timestamp {
    let event: Times<'_> = serde_json::from_slice(stored).unwrap_or_default();
    let observed = event.series.and_then(|series| series.last_observed_time);
    let times = [event.last_timestamp, observed, event.event_time, event.metadata.creation_timestamp];
    let newest = times.into_iter().flatten().filter_map(|time| time.parse::<Timestamp>().ok()).max();
    newest.map_or(Timestamp::MAX, after_time_to_live)
}

fn after_time_to_live(time: Timestamp) -> Timestamp {
    time.checked_add(EVENT_TIME_TO_LIVE).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use piecework_json::json;

    use super::*;
    use crate::tests::{CONFIGMAPS, configmap, server};

    const EVENTS: &str = "/api/v1/namespaces/default/events";

    #[tokio::test]
    async fn a_look_holds_until_an_event_expires_or_an_object_comes_or_goes() {
        let server = server().await;
        let (storage, written) = (&server.api.storage, server.api.storage.now());
        let look = async || expire(storage, written + EVENT_TIME_TO_LIVE / 2).await.expect("a store that works");
        server.post(CONFIGMAPS, &configmap("a", json!({}))).await.expect(201);
        let first = look().await;
        let about = json!({"apiVersion": "v1", "kind": "ConfigMap", "namespace": "default", "name": "a"});
        server.post(EVENTS, &json!({"metadata": {"name": "e"}, "involvedObject": about})).await.expect(201);
        assert!(!first.still_holds(storage, written));
        let (second, end) = (look().await, written + EVENT_TIME_TO_LIVE);
        assert!(second.still_holds(storage, end - EVENT_EXPIRY_INTERVAL) && !second.still_holds(storage, end + EVENT_EXPIRY_INTERVAL));
        server.delete(&format!("{CONFIGMAPS}/a"), None).await.expect(200);
        assert!(!second.still_holds(storage, written));
    }

    #[tokio::test]
    async fn only_the_newest_are_kept_of_what_was_deleted() {
        let server = server().await;
        for name in ["stays", "goes"] {
            server.post(CONFIGMAPS, &configmap(name, json!({}))).await.expect(201);
        }
        let oldest = [("ConfigMap", "stays"), ("Unknown", "foreign")];
        let many = std::iter::repeat_n(("ConfigMap", "goes"), EVENTS_OF_DELETED_KEPT + 2);
        for (number, (kind, name)) in oldest.into_iter().chain(many).enumerate() {
            let about = json!({"apiVersion": "v1", "kind": kind, "namespace": "default", "name": name});
            server.post(EVENTS, &json!({"metadata": {"name": format!("e{number}")}, "involvedObject": about})).await.expect(201);
        }
        let storage = &server.api.storage;
        assert_eq!(expire(storage, storage.now()).await.ok().map(|look| look.deleted), Some(0));
        server.delete(&format!("{CONFIGMAPS}/goes"), None).await.expect(200);
        assert_eq!(expire(storage, storage.now()).await.ok().map(|look| look.deleted), Some(2));
        for (number, code) in [200, 200, 404, 404, 200].into_iter().enumerate() {
            server.get(&format!("{EVENTS}/e{number}")).await.expect(code);
        }
    }

    #[test]
    fn the_busiest_namespace_loses_its_oldest() {
        let event = |(namespace, revision): (&str, usize)| Entry {
            key: format!("/core/events/{namespace}/{revision}").into(),
            value: Default::default(),
            create_revision: revision as u64,
            mod_revision: revision as u64,
        };
        let quiet = (0..10).map(|revision| ("quiet", revision));
        let busy = (10..10 + 2 * EVENTS_KEPT).map(|revision| ("busy", revision));
        let (surplus, rest) = part_surplus(quiet.chain(busy).map(event).collect(), "/core/events/", EVENTS_KEPT);
        assert_eq!((surplus.len(), rest.len()), (EVENTS_KEPT + 10, EVENTS_KEPT));
        assert!(surplus.iter().all(|event| event.key.contains("/busy/")));
        assert_eq!(surplus.last().map(|event| &*event.key), Some(format!("/core/events/busy/{}", EVENTS_KEPT + 19)).as_deref());
        let some = (0..EVENTS_KEPT).map(|revision| ("busy", revision)).map(event).collect();
        assert!(part_surplus(some, "/core/events/", EVENTS_KEPT).0.is_empty());
    }

    #[test]
    fn the_newest_of_its_times_counts() {
        let (old, new) = (r#""2026-01-01T00:00:00Z""#, r#""2026-01-01T01:00:00.000000Z""#);
        let rows = [
            (String::new(), true),
            (format!(r#","lastTimestamp":{old},"eventTime":null,"series":null"#), true),
            (format!(r#","lastTimestamp":{new}"#), false),
            (format!(r#","eventTime":{new}"#), false),
            (format!(r#","eventTime":{old},"series":{{"count":2,"lastObservedTime":{new}}}"#), false),
        ];
        for (times, gone) in rows {
            let event = format!(r#"{{"metadata":{{"creationTimestamp":{old}}}{times}}}"#);
            assert_eq!(expiry(event.as_bytes()) < "2026-01-01T01:30:00Z".parse().expect("a time"), gone, "{event}");
        }
    }

    #[test]
    fn table_of_shares() {
        let half = EVENTS_KEPT / 2;
        let cases = [
            (vec![1, 2], usize::MAX),
            (vec![EVENTS_KEPT + 1], EVENTS_KEPT),
            (vec![EVENTS_KEPT, EVENTS_KEPT], half),
            (vec![EVENTS_KEPT, half - 100], half + 100),
            (vec![1; EVENTS_KEPT + 1], 1),
        ];
        for (counts, expected) in cases {
            assert_eq!(share(counts, EVENTS_KEPT), expected);
        }
    }
}
