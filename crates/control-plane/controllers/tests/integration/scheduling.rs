//! Scheduler integration tests.

use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, PodCondition},
    storage::v1::StorageClass,
};
use kube::api::PostParams;
use piecework_client::Api;
use serde_json::json;

use crate::cluster::{TestCluster, is_finished, job};

fn find_unscheduled_condition(pod: &Pod) -> Option<&PodCondition> {
    pod.status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|condition| condition.type_ == "PodScheduled" && condition.status == "False")
}

#[tokio::test]
async fn a_pod_waits_for_a_node_that_fits() {
    let cluster = TestCluster::start().await;
    let mut big = job("big", Some(0), json!({}));
    big["spec"]["template"]["spec"]["containers"][0]["resources"] =
        json!({"requests": {"cpu": "4"}});
    cluster.create_job(big).await;
    let pods = cluster
        .wait_for_pods(|pods| pods.iter().any(|pod| find_unscheduled_condition(pod).is_some()))
        .await;
    let condition = find_unscheduled_condition(&pods[0]).unwrap();
    assert_eq!(condition.reason.as_deref(), Some("Unschedulable"));
    assert_eq!(condition.message.as_deref(), Some("no nodes available to schedule pods"));
    assert_eq!(
        cluster.wait_for_event("FailedScheduling").await,
        "no nodes available to schedule pods"
    );
    cluster.add_node("small", "2").await;
    let expected = "0/1 nodes are available: 1 Insufficient cpu. preemption: 0/1 nodes are \
         available: 1 Preemption is not helpful for scheduling.";
    let lacks_cpu = |pod: &Pod| {
        find_unscheduled_condition(pod)
            .is_some_and(|condition| condition.message.as_deref() == Some(expected))
    };
    cluster.wait_for_pods(|pods| pods.iter().any(lacks_cpu)).await;
    cluster.add_node("large", "4").await;
    cluster.wait_for_job("big", is_finished).await;
    let pods = cluster.wait_for_pods(|_| true).await;
    assert_eq!(pods[0].spec.as_ref().unwrap().node_name.as_deref(), Some("large"));
    assert!(find_unscheduled_condition(&pods[0]).is_none());
}

#[tokio::test]
async fn reuses_freed_capacity() {
    let cluster = TestCluster::start().await;
    cluster.add_node("only", "2").await;
    let mut wide = job("wide", Some(0), json!({"parallelism": 5, "completions": 5}));
    wide["spec"]["template"]["spec"]["containers"][0]["resources"] =
        json!({"requests": {"cpu": "1500m"}});
    cluster.create_job(wide).await;
    let done = cluster.wait_for_job("wide", is_finished).await;
    assert_eq!(done.status.unwrap().succeeded, Some(5));
}

#[tokio::test]
async fn unconfirmed_binding_reserves_capacity() {
    let mut cluster = TestCluster::with_node().await;
    let mut timed_out = cluster.inject_timeouts("/api/v1/namespaces/default/pods/first/binding");
    let class = json!({"metadata": {"name": "urgent"}, "value": 1000, "preemptionPolicy": "Never"});
    let classes: Api<k8s_openapi::api::scheduling::v1::PriorityClass> =
        Api::all(cluster.client.clone());
    classes
        .create(&PostParams::default(), &piecework_codec::from_value(class).unwrap())
        .await
        .unwrap();
    let create = async |name: &str, class: Option<&str>| {
        let containers =
            json!([{"name": "c", "image": "perl", "resources": {"requests": {"cpu": "8"}}}]);
        let pod = json!({
            "metadata": {"name": name},
            "spec": {"containers": containers, "priorityClassName": class},
        });
        cluster
            .pods()
            .create(&PostParams::default(), &piecework_codec::from_value(pod).unwrap())
            .await
            .unwrap();
    };
    create("first", None).await;
    timed_out.recv().await;
    create("second", Some("urgent")).await;
    let is_bound = |pod: &Pod| pod.spec.as_ref().unwrap().node_name.is_some();
    let decided = crate::cluster::wait_for_object(&cluster.pods(), "second", |pod| {
        is_bound(pod) || find_unscheduled_condition(pod).is_some()
    })
    .await;
    assert!(!is_bound(&decided));
}

/// The unschedulable Pods exceed both the queue head and the reports per round.
#[tokio::test]
async fn schedules_pods_behind_unschedulable_backlog() {
    let cluster = TestCluster::start().await;
    cluster.add_node("only", "2").await;
    let mut backlog = job("backlog", Some(0), json!({"parallelism": 150, "completions": 150}));
    backlog["spec"]["template"]["spec"]["containers"][0]["resources"] =
        json!({"requests": {"cpu": "3"}});
    cluster.create_job(backlog).await;
    cluster
        .wait_for_pods(|pods| {
            pods.iter().filter(|pod| find_unscheduled_condition(pod).is_some()).count() == 150
        })
        .await;
    // This changes the message of every pending Pod.
    cluster.add_node("as-small", "2").await;
    let is_updated = |pod: &Pod| {
        find_unscheduled_condition(pod)
            .and_then(|condition| condition.message.as_deref())
            .is_some_and(|message| message.starts_with("0/2"))
    };
    cluster.wait_for_pods(|pods| pods.iter().all(is_updated)).await;
    cluster.create_job(job("latecomer", Some(0), json!({"completions": 5}))).await;
    cluster.wait_for_job("latecomer", is_finished).await;
    cluster.add_node("large", "30").await;
    cluster.wait_for_job("backlog", is_finished).await;
}

/// Each of two nodes has a local volume.
#[tokio::test]
async fn a_volume_is_bound_where_its_pod_can_run() {
    let cluster = TestCluster::start().await;
    let params = PostParams::default();
    let node_selector = |node: &str| {
        json!({
            "nodeSelectorTerms": [{
                "matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}],
            }],
        })
    };
    let classes: Api<StorageClass> = Api::all(cluster.client.clone());
    let class = json!({
        "metadata": {"name": "disks"},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    classes.create(&params, &piecework_codec::from_value(class).unwrap()).await.unwrap();
    let volumes: Api<PersistentVolume> = Api::all(cluster.client.clone());
    for node in ["a", "b"] {
        cluster.add_node(node, "2").await;
        let spec = json!({
            "storageClassName": "disks",
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Gi"},
            "local": {"path": "/disk"},
            "nodeAffinity": {"required": node_selector(node)},
        });
        let volume = json!({"metadata": {"name": format!("on-{node}")}, "spec": spec});
        volumes.create(&params, &piecework_codec::from_value(volume).unwrap()).await.unwrap();
    }
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(cluster.client.clone(), "default");
    let spec = json!({
        "storageClassName": "disks",
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}},
    });
    let claim = json!({"metadata": {"name": "data"}, "spec": spec});
    claims.create(&params, &piecework_codec::from_value(claim).unwrap()).await.unwrap();
    let mut pinned_job = job("there", Some(0), json!({}));
    let template = &mut pinned_job["spec"]["template"]["spec"];
    template["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    template["affinity"] = json!({
        "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": node_selector("b")},
    });
    cluster.create_job(pinned_job).await;
    cluster.wait_for_job("there", is_finished).await;
    let pods = cluster.wait_for_pods(|_| true).await;
    assert_eq!(pods[0].spec.as_ref().unwrap().node_name.as_deref(), Some("b"));
    assert_eq!(
        claims.get("data").await.unwrap().spec.unwrap().volume_name.as_deref(),
        Some("on-b")
    );
}

/// Each Pod has two claims and two volumes. Binding greedily would give the older claim the only
/// volume that fits the other.
#[tokio::test]
async fn each_claim_of_a_pod_gets_a_volume() {
    const PODS: usize = 8;
    let cluster = TestCluster::with_node().await;
    let params = PostParams::default();
    let classes: Api<StorageClass> = Api::all(cluster.client.clone());
    let volumes: Api<PersistentVolume> = Api::all(cluster.client.clone());
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(cluster.client.clone(), "default");
    for number in 0..PODS {
        let class = format!("disks-{number}");
        let object = json!({
            "metadata": {"name": class},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        });
        classes.create(&params, &piecework_codec::from_value(object).unwrap()).await.unwrap();
        for (name, size, modes) in [
            ("x", "1Gi", json!(["ReadWriteOnce", "ReadWriteMany"])),
            ("y", "2Gi", json!(["ReadWriteOnce"])),
        ] {
            let spec = json!({
                "storageClassName": class,
                "accessModes": modes,
                "capacity": {"storage": size},
                "hostPath": {"path": "/disk"},
            });
            let volume = json!({"metadata": {"name": format!("{name}-{number}")}, "spec": spec});
            volumes.create(&params, &piecework_codec::from_value(volume).unwrap()).await.unwrap();
        }
        for (name, mode) in [("b", "ReadWriteOnce"), ("a", "ReadWriteMany")] {
            let spec = json!({
                "storageClassName": class,
                "accessModes": [mode],
                "resources": {"requests": {"storage": "1Gi"}},
            });
            let claim = json!({"metadata": {"name": format!("{name}-{number}")}, "spec": spec});
            claims.create(&params, &piecework_codec::from_value(claim).unwrap()).await.unwrap();
        }
    }
    for number in 0..PODS {
        let mut both = job(&format!("both-{number}"), Some(0), json!({}));
        let volume = |name: &str| {
            json!({
                "name": name,
                "persistentVolumeClaim": {"claimName": format!("{name}-{number}")},
            })
        };
        both["spec"]["template"]["spec"]["volumes"] = json!([volume("b"), volume("a")]);
        cluster.create_job(both).await;
    }
    for number in 0..PODS {
        cluster.wait_for_job(&format!("both-{number}"), is_finished).await;
        for (claim, volume) in [("a", "x"), ("b", "y")] {
            let bound =
                claims.get(&format!("{claim}-{number}")).await.unwrap().spec.unwrap().volume_name;
            assert_eq!(bound, Some(format!("{volume}-{number}")));
        }
    }
}

/// Each Pod has its own requirements, so the last one is not in the head of the queue.
#[tokio::test]
async fn schedules_a_pod_behind_many_unschedulable_groups() {
    const LAST: usize = 80;
    let cluster = TestCluster::start().await;
    for index in 0..=LAST {
        let resources = json!({"requests": {"cpu": (1 + LAST - index).to_string()}});
        let pod = json!({
            "metadata": {"name": format!("pod-{index}")},
            "spec": {"containers": [{"name": "c", "image": "perl", "resources": resources}]},
        });
        let pod = piecework_codec::from_value(pod).unwrap();
        cluster.pods().create(&PostParams::default(), &pod).await.unwrap();
    }
    let is_reported = |pod: &&Pod| find_unscheduled_condition(pod).is_some();
    cluster.wait_for_pods(|pods| pods.iter().filter(is_reported).count() > LAST).await;
    cluster.add_node("only", "1").await;
    let is_bound = |pod: &Pod| piecework_api::pod::node(pod).is_some();
    crate::cluster::wait_for_object(&cluster.pods(), &format!("pod-{LAST}"), is_bound).await;
}
