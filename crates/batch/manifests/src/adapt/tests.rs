use piecework_explain::{Blocker, Cause};
use serde_json::{Value, json};

use super::*;
use crate::finding::Finding;

fn build_job(name: &str, pod: Value) -> Value {
    json!({"kind": "Job", "metadata": {"name": name}, "spec": {"template": {"spec": pod}}})
}

fn wrap(objects: impl IntoIterator<Item = Value>) -> Vec<Document> {
    objects.into_iter().map(|object| Document { object, origin: Default::default() }).collect()
}

fn get_pod(document: &Document) -> &Value {
    &document.object["spec"]["template"]["spec"]
}

fn adapt_first(documents: &mut Vec<Document>, cause: Cause) -> Vec<String> {
    let blocker = Blocker::new(cause, "", "");
    adapt(documents, &[Finding { document: 0, blocker }], "default")
}

fn supply_volume(documents: &mut Vec<Document>, name: &str) -> Result<Vec<String>, Failure> {
    let options = Adaptations { volumes: vec![(name.into(), "/usr".into())], ..Default::default() };
    supply(documents, &options, "default")
}

fn build_job_with_claim(volume: &str, claim: &str, is_read_only: bool) -> Value {
    let source = json!({"claimName": claim, "readOnly": is_read_only});
    let volumes = json!([{"name": volume, "persistentVolumeClaim": source}]);
    let containers = json!([{"volumeMounts": [{"name": volume}]}]);
    build_job(volume, json!({"volumes": volumes, "containers": containers}))
}

#[test]
fn requests_shrink_in_proportion_and_limits_stay() {
    let containers = json!([
        {"name": "a", "resources": {"limits": {"cpu": 6}}},
        {"name": "b", "resources": {"requests": {"cpu": "2"}}},
    ]);
    let mut documents = wrap([build_job("big", json!({"containers": containers}))]);
    let cause =
        Cause::InsufficientResource { resource: "cpu".into(), requested: 8000, available: 2000 };
    assert_eq!(
        adapt_first(&mut documents, cause),
        ["job/big: capped the cpu request of a from 6 to 1500m, of b from 2 to 500m"]
    );
    assert_eq!(
        get_pod(&documents[0])["containers"][0]["resources"],
        json!({"limits": {"cpu": 6}, "requests": {"cpu": "1500m"}})
    );
}

#[test]
fn data_devices_and_isolation_are_never_adapted() {
    let gpu = "nvidia.com/gpu";
    let job = build_job("train", json!({"containers": [{"resources": {"limits": {gpu: 1}}}]}));
    let missing = |kind: &str| Cause::MissingObject { kind: kind.into(), name: "x".into() };
    let policy = |kind: &str| json!({"kind": kind, "metadata": {"name": "deny"}});
    for (object, cause) in [
        (job.clone(), missing("Secret")),
        (job.clone(), missing("ConfigMap")),
        (job.clone(), missing("RuntimeClass")),
        (job, Cause::InsufficientResource { resource: gpu.into(), requested: 1, available: 0 }),
        (policy("NetworkPolicy"), Cause::Rejected),
        (policy("CiliumNetworkPolicy"), Cause::UnsupportedKind),
    ] {
        let mut documents = wrap([object.clone()]);
        assert!(adapt_first(&mut documents, cause).is_empty());
        assert_eq!((documents.len(), &documents[0].object), (1, &object));
    }
}

#[test]
fn a_shared_claim_stays_shared_and_read_only() {
    let mut documents = wrap([
        build_job_with_claim("out", "results", false),
        build_job_with_claim("in", "results", true),
        objects::build_claim("results", "default", ""),
        json!({"kind": "PersistentVolume", "metadata": {"name": "bucket"}}),
    ]);
    supply_volume(&mut documents, "out").unwrap();
    assert_eq!(documents.len(), 2);
    for (document, read_only) in documents.iter().zip([Value::Null, true.into()]) {
        assert_eq!(get_pod(document)["volumes"][0]["hostPath"]["path"], "/usr");
        assert_eq!(get_pod(document)["containers"][0]["volumeMounts"][0]["readOnly"], read_only);
    }
}

#[test]
fn unknown_and_ambiguous_volume_names_list_the_choices() {
    for name in ["data", "typo"] {
        let mut documents =
            wrap(["a", "b"].map(|claim| build_job_with_claim("data", claim, false)));
        let error = supply_volume(&mut documents, name).unwrap_err().to_string();
        assert!(error.ends_with(" a, b"), "{error}");
    }
}

#[test]
fn replicas_of_a_stateful_set_get_separate_directories() {
    let spec = json!({"replicas": 2, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
    let mut documents =
        wrap([json!({"kind": "StatefulSet", "metadata": {"name": "db"}, "spec": spec})]);
    supply_volume(&mut documents, "data").unwrap();
    let paths = documents.iter().filter_map(|each| each.object.pointer("/spec/hostPath/path"));
    assert_eq!(Vec::from_iter(paths), ["/usr/db-0", "/usr/db-1"]);
}

#[test]
fn a_secret_is_created_only_where_it_is_used() {
    let file = tempfile::Builder::new().suffix(".env").tempfile().unwrap();
    std::fs::write(&file, "# login\r\n\r\nPASSWORD=a=\"b\" #c\r\n").unwrap();
    let mut user = build_job("user", json!({"volumes": [{"secret": {"secretName": "db"}}]}));
    user["metadata"]["namespace"] = "team".into();
    let mut documents = wrap([user, build_job("db", json!({}))]);
    data::supply(&mut documents, DataKind::Secret, &[("db".into(), file.path().into())], "default")
        .unwrap();
    assert_eq!(documents.len(), 3);
    assert_eq!(documents[2].object["metadata"]["namespace"], "team");
    assert_eq!(documents[2].object["stringData"], json!({"PASSWORD": "a=\"b\" #c"}));
}

#[test]
fn a_file_is_read_in_the_way_that_its_object_is_used() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    let mount =
        |items: Value| json!({"volumes": [{"secret": {"secretName": "s", "items": items}}]});
    let variables = json!({"containers": [{"envFrom": [{"secretRef": {"name": "s"}}]}]});
    let pull = json!({"imagePullSecrets": [{"name": "s"}]});
    let cases: [(Value, &[u8], &str, &str); 6] = [
        (variables, b"a=b", "/stringData/a", "b"),
        (mount(Value::Null), b"a=b", "/stringData/file", "a=b"),
        (mount(Value::Null), b"\xff", "/data/file", "/w=="),
        (mount(json!([{"key": "k"}])), b"a=b", "/stringData/k", "a=b"),
        (mount(json!([{"key": "a"}])), b"a=b", "/stringData/a", "b"),
        (pull, br#"{"auths": {}}"#, "/type", "kubernetes.io/dockerconfigjson"),
    ];
    for (pod, content, pointer, expected) in cases {
        std::fs::write(&path, content).unwrap();
        let mut documents = wrap([build_job("a", pod)]);
        data::supply(&mut documents, DataKind::Secret, &[("s".into(), path.clone())], "default")
            .unwrap();
        assert_eq!(documents[1].object.pointer(pointer), Some(&json!(expected)), "{pointer}");
    }
}

#[test]
fn overrides_follow_paths_and_reject_those_that_do_not_fit() {
    let mut documents = wrap([build_job("a", json!({"list": [{"x.y": 1}]}))]);
    let mut set = |change: &str| {
        let argument = format!("Job/a:spec.template.spec.{change}");
        overrides::apply(&mut documents, &[argument.parse().unwrap()]).is_ok()
    };
    assert!(set("list[0].x.y=null") && set("list[0].n=2") && set("map[a.b/c]=x:y=z"));
    assert!(!set("list[1]=1") && !set("absent=null") && !set("list[0].n.deeper=1"));
    assert_eq!(*get_pod(&documents[0]), json!({"list": [{"n": 2}], "map": {"a.b/c": "x:y=z"}}));
}

#[test]
fn overrides_keep_strings_and_refuse_a_replaced_template() {
    let mut documents =
        crate::read::parse_for_test("{apiVersion: batch/v1, kind: CronJob, metadata: {name: a}}");
    overrides::apply(&mut documents, &["cronjob:metadata.labels.v=1.10".parse().unwrap()]).unwrap();
    assert_eq!(documents[0].object["metadata"]["labels"]["v"], "1.10");
    let change = "cronjob:spec.jobTemplate.spec.parallelism=2".parse().unwrap();
    let error = overrides::reject_replaced(&documents, &[change]).unwrap_err().to_string();
    assert!(error.ends_with("job/a:spec.parallelism"), "{error}");
}

#[test]
fn env_file_errors_do_not_reveal_values() {
    for text in ["A=1\nhunter2", "A=1\nA=hunter2", "A=1\nexport B=hunter2"] {
        let error = data_source::parse_env_file(text).unwrap_err();
        assert!(error.starts_with("line 2: ") && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn a_repeated_job_is_renamed_unless_it_is_a_copy() {
    let mut documents = wrap([1, 2, 1].map(|n| build_job("a", json!({"priority": n}))));
    let blocker = Blocker::new(Cause::RepeatedJobName, "", "");
    let findings = [1, 2].map(|document| Finding { document, blocker: blocker.clone() });
    adapt(&mut documents, &findings, "default");
    assert_eq!(Vec::from_iter(documents.iter().map(Document::name)), ["a", "a-2"]);
}

#[test]
fn an_env_file_is_decoded_but_a_mounted_file_keeps_its_bytes() {
    let bytes = Vec::from_iter("\u{feff}A=ü\r\n".encode_utf16().flat_map(u16::to_le_bytes));
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &bytes).unwrap();
    let read = |is_mounted| {
        let usage = crate::data_usage::DataUsage { is_mounted, ..Default::default() };
        data_source::read_source(file.path(), &usage).unwrap()
    };
    assert_eq!(read(false)["A"], "ü".as_bytes());
    assert_eq!(Vec::from_iter(read(true).into_values()), [bytes]);
}
