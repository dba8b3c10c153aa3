//! Property test: under any connection faults, the cache and the replayed deltas converge to the
//! server's state.
#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::ConfigMap;
use parking_lot::Mutex;
use proptest::prelude::*;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::*;
use crate::fake_server::{FakeServer, Fault};

#[derive(Debug, Clone)]
enum ScenarioStep {
    /// Updates the numbered object, or creates it with a new UID.
    Put(u8),
    Delete(u8),
    Close,
    Break,
    Expire,
    Bookmark,
    Fail(&'static str, Fault),
    /// Lets the informer run for this many milliseconds.
    Wait(u64),
}

fn step() -> impl Strategy<Value = ScenarioStep> {
    let fault = prop_oneof![
        Just(Fault::Reject(500, "InternalError")),
        Just(Fault::Reject(410, "Expired")),
        Just(Fault::LoseRequest),
        Just(Fault::LoseResponse),
        Just(Fault::Hang),
        Just(Fault::CloseImmediately),
    ];
    let verb = prop_oneof![Just("list"), Just("watch")];
    prop_oneof![
        8 => (0u8..5).prop_map(ScenarioStep::Put),
        4 => (0u8..5).prop_map(ScenarioStep::Delete),
        1 => Just(ScenarioStep::Close),
        1 => Just(ScenarioStep::Break),
        1 => Just(ScenarioStep::Expire),
        1 => Just(ScenarioStep::Bookmark),
        2 => (verb, fault).prop_map(|(verb, fault)| ScenarioStep::Fail(verb, fault)),
        4 => (0u64..200).prop_map(ScenarioStep::Wait),
    ]
}

/// (uid, resource version) by key.
type Snapshot = BTreeMap<String, (String, String)>;

fn uid_and_version(object: &ConfigMap) -> (String, String) {
    let metadata = object.metadata.clone();
    (metadata.uid.unwrap(), metadata.resource_version.unwrap())
}

/// Applies a delta to `replayed`. Panics if it contradicts earlier deltas.
fn apply_delta(replayed: &mut Snapshot, delta: &Delta<ConfigMap>) {
    let key = object_key(&delta.object().metadata);
    match delta {
        Delta::Added(new) => assert_eq!(replayed.insert(key, uid_and_version(new)), None),
        Delta::Updated { old, new } => {
            assert_eq!(old.metadata.uid, new.metadata.uid);
            assert_ne!(uid_and_version(old), uid_and_version(new));
            assert_eq!(replayed.insert(key, uid_and_version(new)), Some(uid_and_version(old)));
        }
        Delta::Deleted(old) => assert_eq!(replayed.remove(&key), Some(uid_and_version(old))),
    }
}

fn server_snapshot(server: &FakeServer) -> Snapshot {
    let text = |object: &Value, name: &str| object["metadata"][name].as_str().unwrap().to_owned();
    let objects = server.objects("configmaps");
    let row = |object: &Value| {
        let entry = (text(object, "uid"), text(object, "resourceVersion"));
        (format!("ns/{}", text(object, "name")), entry)
    };
    objects.iter().map(row).collect()
}

async fn run(steps: Vec<ScenarioStep>) {
    let server = FakeServer::default();
    let (mut informer, cache) =
        Informer::<ConfigMap>::new(Api::all(server.client()), ListParams::default());
    let replayed = Arc::new(Mutex::new(Snapshot::new()));
    informer.add_index("uid", |object: &ConfigMap| object.metadata.uid.iter().cloned().collect());
    informer.add_handler({
        let replayed = Arc::clone(&replayed);
        move |delta| apply_delta(&mut replayed.lock(), delta)
    });
    let task = tokio::spawn(informer.run());
    let mut alive: BTreeMap<u8, String> = BTreeMap::new();
    for (index, step) in steps.into_iter().enumerate() {
        match step {
            ScenarioStep::Put(number) => {
                let uid = alive.entry(number).or_insert_with(|| format!("u{index}"));
                let metadata = json!({"name": format!("c{number}"), "namespace": "ns", "uid": uid});
                server.put("configmaps", json!({"metadata": metadata}));
            }
            ScenarioStep::Delete(number) => {
                if alive.remove(&number).is_some() {
                    server.delete("configmaps", &format!("ns/c{number}"));
                }
            }
            ScenarioStep::Close => server.close_watches(),
            ScenarioStep::Break => server.break_watches(),
            ScenarioStep::Expire => server.expire_history(),
            ScenarioStep::Bookmark => server.send_bookmark("configmaps"),
            ScenarioStep::Fail(verb, fault) => server.fail_next(verb, fault),
            ScenarioStep::Wait(milliseconds) => sleep(Duration::from_millis(milliseconds)).await,
        }
    }
    // Ten hours of the paused clock: long enough for every timeout and delay.
    sleep(Duration::from_secs(36_000)).await;
    assert!(!task.is_finished(), "a handler panicked");
    let expected = server_snapshot(&server);
    let cached: Snapshot = cache
        .list()
        .iter()
        .map(|object| (object_key(&object.metadata), uid_and_version(object)))
        .collect();
    assert_eq!(cached, expected);
    assert_eq!(*replayed.lock(), expected);
    for (key, (uid, _)) in &expected {
        let found = cache.by_index("uid", uid);
        assert_eq!(found.len(), 1);
        assert_eq!(object_key(&found[0].metadata), *key);
    }
    task.abort();
}

proptest! {
    #![
        proptest_config(
            ProptestConfig { cases: 80, failure_persistence: None, ..ProptestConfig::default() }
        )
    ]
    #[test]
    fn cache_converges_to_server_state(steps in prop::collection::vec(step(), 1..40)) {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap()
            .block_on(run(steps));
    }
}
