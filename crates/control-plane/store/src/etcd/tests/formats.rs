//! Pins the bytes of each layout version. Never change a sample: add a version instead.

use super::{
    groups::{commit_together, create},
    *,
};

const VERSION_1: [(&str, &str); 3] = [
    ("/p/format", "piecework store\nversion 1\noffset 100\nmade by sample\n"),
    ("/p/newest", "sample 0"),
    ("/p/objects/old", "{}"),
];

const VERSION_2: [(&str, &str); 4] = [
    ("/p/format", "piecework store\nversion 2\noffset 100\nmade by sample\n"),
    ("/p/newest", "sample 1\n\x02\x01\x00"),
    ("/p/objects/a", "y\x00\x02\x01"),
    ("/p/objects/c", "x\x00\x01\x01"),
];

async fn put_directly(endpoints: &Endpoints, pairs: &[(&str, &'static str)]) {
    let success = pairs.iter().map(|&(key, value)| layout::put(key.into(), value.into())).collect();
    let request = TxnRequest { success, ..TxnRequest::default() };
    let _: Option<TxnResponse> = endpoints.read(proto::TXN, request, OPEN_DEADLINE).await.unwrap();
}

/// Lists the entries as `KEY=VALUE CREATE_REVISION MOD_REVISION`.
async fn describe_entries(store: &EtcdStore) -> Vec<String> {
    let describe = |Entry { key, value, create_revision, mod_revision }: Entry| {
        format!("{key}={} {create_revision} {mod_revision}", value.escape_ascii())
    };
    store.list("/", None, 0, None).await.unwrap().entries.into_iter().map(describe).collect()
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn writes_and_reads_version_2() {
    let etcd = Etcd::start(1, None);
    let sample = EtcdOptions {
        instance: "sample".into(),
        first_revision: 101,
        ..options(&etcd.urls(), "/p/")
    };
    let store = EtcdStore::open(sample).await.unwrap();
    commit_together(&store, ["/a", "/b"].map(create)).await;
    let update = put("/a", Expect::Anything, "y");
    let removal = delete("/b", Expect::Anything);
    commit_together(&store, [vec![update], create("/c"), vec![removal]]).await;

    let request = proto::RangeRequest { range_end: "/p0".into(), ..layout::get("/p/".into()) };
    let stored: RangeResponse = store.shared.endpoints.call(proto::RANGE, request).await.unwrap();
    assert_eq!(
        Vec::from_iter(stored.kvs.into_iter().map(|pair| (pair.key, pair.value))),
        VERSION_2.map(|(key, value)| (Bytes::from(key), Bytes::from(value)))
    );
    assert_eq!(store.shared.layout.fence_key(), b"/p/fence");

    // The first server replays the history, and the second reads a snapshot.
    for _ in 0..2 {
        let reader = open(&etcd, "/p/").await;
        assert_eq!(describe_entries(&reader).await, ["/a=y 291 354", "/c=x 355 355"]);
        reader.compact(356).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "requires etcd"]
async fn converts_version_1_once() {
    let etcd = Etcd::start(1, None);
    put_directly(&Endpoints::new(&options(&etcd.urls(), "/p/")).unwrap(), &VERSION_1).await;
    let copy_source = EtcdOptions { convert_layout: false, ..options(&etcd.urls(), "/p/") };
    let refusal = EtcdStore::open(copy_source).await.err().unwrap();
    assert!(refusal.to_string().contains("older layout 1"), "{refusal}");
    let (store, other) = tokio::join!(open(&etcd, "/p/"), open(&etcd, "/p/"));
    assert!(store.shared.format.value.starts_with(b"piecework store\nversion 2\noffset 100\n"));
    assert_eq!(describe_entries(&store).await, ["/old={} 228 228"]);
    // Clients that hold a revision of version 1 must relist.
    assert_eq!(conformance::expect_compacted(store.watch("/", 102).await), (102, 292));

    commit_together(&store, [vec![put("/old", Expect::Revision(228), "y")], create("/new")]).await;
    for server in [&store, &other, &open(&etcd, "/p/").await] {
        assert_eq!(describe_entries(server).await, ["/new=x 356 356", "/old=y 228 355"]);
    }
}
