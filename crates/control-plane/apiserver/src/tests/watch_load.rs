//! Checks that many watchers see every event exactly once and in order under concurrent writes.
//! `piecework-bench watches` does the same with a thousand watchers over sockets.

use super::*;

const WATCHES: usize = 100;
const WRITERS: usize = 8;
const WRITES: usize = 12;

#[tokio::test]
async fn every_watch_sees_every_event_once_and_in_order() {
    let server = server().await;
    for writer in 0..WRITERS {
        server.post(PODS, &pod(&format!("p-{writer}"))).await.expect(201);
    }
    let begin = parse_resource_version(&server.get(PODS).await.expect(200));
    let mut watches = Vec::new();
    for _ in 0..WATCHES {
        watches.push(server.watch(&format!("{PODS}?watch=1&resourceVersion={begin}")).await);
    }
    // Read concurrently with the writes.
    let reading = futures::future::join_all(watches.into_iter().map(|mut events| {
        tokio::spawn(async move {
            let mut seen = Vec::new();
            loop {
                let event = events.next().await.expect("watch ended before the last Pod");
                seen.push((
                    parse_resource_version(&event["object"]),
                    event["type"].as_str().unwrap().to_owned(),
                ));
                if event["object"]["metadata"]["name"] == "last" {
                    return seen;
                }
            }
        })
    }));
    let admin = server.admin.clone();
    let writing = futures::future::join_all((0..WRITERS).map(|writer| {
        let admin = admin.clone();
        tokio::spawn(async move {
            let mut versions = Vec::new();
            for number in 0..WRITES {
                let patch =
                    json!({"metadata": {"annotations": {"n": number.to_string()}}}).to_string();
                let headers = [("content-type", "application/merge-patch+json")];
                let reply =
                    call(&admin, request("PATCH", &format!("{PODS}/p-{writer}"), &headers, patch))
                        .await;
                versions.push((parse_resource_version(&reply.expect(200)), "MODIFIED".to_owned()));
            }
            versions
        })
    }));
    let finish = async {
        let mut expected: Vec<(u64, String)> =
            writing.await.into_iter().flat_map(Result::unwrap).collect();
        expected.sort();
        let last = server.post(PODS, &pod("last")).await.expect(201);
        expected.push((parse_resource_version(&last), "ADDED".to_owned()));
        expected
    };
    let (seen, expected) = tokio::join!(reading, finish);
    assert_eq!(expected.len(), WRITERS * WRITES + 1);
    for seen in seen {
        assert_eq!(seen.unwrap(), expected);
    }
}
