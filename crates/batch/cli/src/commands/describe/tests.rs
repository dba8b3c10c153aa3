//! Compares `describe` output with the Jobs page and with kubectl 1.33.

use serde_json::{Value, json};

use super::{
    data, events, job, pod,
    template::{LivePod, describe_containers},
    text::Description,
};
use crate::output::align::align;

fn pi() -> Value {
    let uid = "c9948307-e56d-4b5d-8302-ae2d7b7da67c";
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": "pi",
            "namespace": "default",
            "labels": {"job-name": "pi", "controller-uid": uid},
            "annotations": {
                "kubectl.kubernetes.io/last-applied-configuration": "{\"apiVersion\":\"batch/v1\",\"kind\":\"Job\",\"metadata\":{\"annotations\":{},\"name\":\"pi\",\"namespace\":\"default\"},\"spec\":{\"backoffLimit\":4,\"template\":{\"spec\":{\"containers\":[]}}}}\n",
            },
        },
        "spec": {
            "parallelism": 1,
            "completions": 1,
            "completionMode": "NonIndexed",
            "suspend": false,
            "backoffLimit": 4,
            "selector": {"matchLabels": {"controller-uid": uid}},
            "template": {
                "metadata": {"labels": {"job-name": "pi", "controller-uid": uid}},
                "spec": {
                    "containers": [{
                        "name": "pi",
                        "image": "perl",
                        "command": ["perl", "-Mbignum=bpi", "-wle", "print bpi(2000)"],
                        "resources": {},
                    }],
                },
            },
        },
        "status": {
            "startTime": "2019-12-02T15:20:11Z",
            "completionTime": "2019-12-02T15:21:16Z",
            "succeeded": 1,
            "ready": 0,
        },
    })
}

#[test]
fn describes_pi_job() {
    let mut out = Description::default();
    job::describe_job(&pi(), &mut out);
    let event = json!({
        "type": "Normal",
        "reason": "SuccessfulCreate",
        "message": "Created pod: pi-5rwd7",
        "source": {"component": "job-controller"},
        "firstTimestamp": "2019-12-02T15:20:11Z",
        "lastTimestamp": "2019-12-02T15:20:11Z",
        "count": 1,
    });
    let now: jiff::Timestamp = "2019-12-02T15:34:30Z".parse().expect("valid timestamp");
    events::describe_events(&[event], now, &mut out);
    let expected = r#"Name:             pi
Namespace:        default
Selector:         controller-uid=c9948307-e56d-4b5d-8302-ae2d7b7da67c
Labels:           controller-uid=c9948307-e56d-4b5d-8302-ae2d7b7da67c
                  job-name=pi
Annotations:      kubectl.kubernetes.io/last-applied-configuration:
                    {"apiVersion":"batch/v1","kind":"Job","metadata":{"annotations":{},"name":"pi","namespace":"default"},"spec":{"backoffLimit":4,"template":...
Parallelism:      1
Completions:      1
Completion Mode:  NonIndexed
Suspend:          false
Backoff Limit:    4
Start Time:       Mon, 02 Dec 2019 15:20:11 +0000
Completed At:     Mon, 02 Dec 2019 15:21:16 +0000
Duration:         65s
Pods Statuses:    0 Active (0 Ready) / 1 Succeeded / 0 Failed
Pod Template:
  Labels:  controller-uid=c9948307-e56d-4b5d-8302-ae2d7b7da67c
           job-name=pi
  Containers:
   pi:
    Image:      perl
    Port:       <none>
    Host Port:  <none>
    Command:
      perl
      -Mbignum=bpi
      -wle
      print bpi(2000)
    Environment:   <none>
    Mounts:        <none>
  Volumes:         <none>
  Node-Selectors:  <none>
  Tolerations:     <none>
Events:
  Type    Reason            Age  From            Message
  ----    ------            ---- ----            -------
  Normal  SuccessfulCreate  14m  job-controller  Created pod: pi-5rwd7
"#;
    let printed = align(&out.finish());
    // Ignore spacing in the Events table, whose Age column varies in width. All other lines must
    // match exactly.
    let normalize = |text: &str| {
        text.lines()
            .map(|l| {
                if l.contains("----") || l.contains("Message") || l.contains("14m") {
                    l.split_whitespace().collect::<Vec<_>>().join(" ")
                } else {
                    l.to_string()
                }
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(normalize(&printed), normalize(expected), "{printed}");
}

#[test]
fn prints_optional_job_fields_only_when_set() {
    for (change, present, absent) in [
        (
            json!({"spec": {"completionMode": "Indexed"}, "status": {"completedIndexes": "0-3"}}),
            "Completed Indexes:  0-3",
            "TTL",
        ),
        (
            json!({"spec": {"ttlSecondsAfterFinished": 5, "activeDeadlineSeconds": 60}}),
            "Active Deadline Seconds:     60s",
            "Completed Indexes",
        ),
        (json!({"spec": {"completions": null}}), "Completions:      <unset>", "Active Deadline"),
        (
            json!({"status": {"ready": null, "active": 2, "completionTime": null}}),
            "2 Active / 1 Succeeded / 0 Failed",
            "Duration",
        ),
        (
            json!({
                "metadata": {
                    "ownerReferences": [{"kind": "CronJob", "name": "c", "controller": true}],
                },
            }),
            "Controlled By:    CronJob/c",
            "Active Deadline",
        ),
    ] {
        let mut object = pi();
        merge(&mut object, &change);
        let mut out = Description::default();
        job::describe_job(&object, &mut out);
        let text = align(&out.finish());
        assert!(text.contains(present) && !text.contains(absent), "{present}\n{text}");
    }
}

fn merge(target: &mut Value, change: &Value) {
    match change {
        Value::Object(map) => map.iter().for_each(|(key, value)| merge(&mut target[key], value)),
        other => *target = other.clone(),
    }
}

#[test]
fn describes_cron_jobs_and_pods() {
    let cron = json!({
        "metadata": {"name": "c", "namespace": "n"},
        "spec": {
            "schedule": "* * * * *",
            "concurrencyPolicy": "Allow",
            "suspend": false,
            "jobTemplate": {"spec": {"template": {"spec": {"containers": []}}}},
        },
        "status": {"active": [{"name": "c-1"}]},
    });
    let mut out = Description::default();
    job::describe_cron_job(&cron, &mut out);
    let text = align(&out.finish());
    for line in [
        "Schedule:                      * * * * *",
        "Time Zone:                     <unset>",
        "Starting Deadline Seconds:     <unset>",
        "Active Jobs:         c-1",
    ] {
        assert!(text.contains(line), "{line}\n{text}");
    }
    let failed = json!({
        "metadata": {"name": "p", "namespace": "n"},
        "spec": {
            "nodeName": "here",
            "containers": [{
                "name": "c",
                "image": "i",
                "env": [{"name": "A", "value": "b"}],
                "resources": {"limits": {"cpu": "1"}},
                "volumeMounts": [{"name": "v", "mountPath": "/m", "readOnly": true}],
            }],
            "resources": {"limits": {"memory": "1Gi"}},
            "volumes": [{"name": "v", "emptyDir": {}}],
        },
        "status": {
            "phase": "Failed",
            "hostIP": "127.0.0.1",
            "containerStatuses": [{
                "name": "c",
                "restartCount": 2,
                "state": {"terminated": {"exitCode": 3, "reason": "Error"}},
            }],
        },
    });
    let mut out = Description::default();
    pod::describe_pod(&failed, &mut out);
    let text = align(&out.finish());
    for part in [
        "Node:             here/127.0.0.1",
        "Reason:     Error",
        "Exit Code:  3",
        "Restart Count:  2",
        "/m from v (ro)",
        "A:  b",
        "cpu:  1",
        "Resources: Limits: memory: 1Gi Containers:",
        "Type: EmptyDir (a temporary directory that shares a pod's lifetime)",
        "SizeLimit: <unset>",
    ] {
        let normalize = |s: &str| s.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(normalize(&text).contains(&normalize(part)), "{part}\n{text}");
    }
}

#[test]
fn prints_multiline_annotations_below_key() {
    let mut out = Description::default();
    out.write_annotations(
        0,
        &json!({
            "a": "v\n",
            "b": "first\n\n  third\n",
            "c": format!("x\n{}", "L".repeat(139)),
            "d": "",
        }),
    );
    out.write_field(0, "Status", "Pending");
    let expected = format!(
        "Annotations:  a: v
              b:
                first

                  third
              c:
                x
                {}...
              d:
Status:       Pending
",
        "L".repeat(138)
    );
    assert_eq!(align(&out.finish()), expected);
}

#[test]
fn container_output_matches_kubectl() {
    let probe = |kind: &str, action: Value| {
        let mut probe = json!({
            "timeoutSeconds": 1,
            "periodSeconds": 10,
            "successThreshold": 1,
            "failureThreshold": 3,
        });
        probe[kind] = action;
        probe
    };
    let first = json!({
        "name": "c",
        "image": "i",
        "livenessProbe": probe("httpGet", json!({"scheme": "HTTP", "path": "/", "port": 80})),
        "readinessProbe": probe("exec", json!({"command": ["sh", "-c", "exit 0"]})),
        "startupProbe": probe("tcpSocket", json!({"port": "web"})),
        "resources": {"requests": {"cpu": "100m"}},
        "envFrom": [
            {"prefix": "Q_", "configMapRef": {"name": "cm"}},
            {"secretRef": {"name": "sec", "optional": true}}
        ],
        "env": [
            {
                "name": "NAME",
                "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.name"}},
            },
            {
                "name": "IP",
                "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "status.podIP"}},
            },
            {
                "name": "CPU",
                "valueFrom": {"resourceFieldRef": {"resource": "requests.cpu", "divisor": "0"}},
            },
            {
                "name": "CPUM",
                "valueFrom": {"resourceFieldRef": {"resource": "requests.cpu", "divisor": "1m"}},
            },
            {
                "name": "MEM",
                "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}},
            },
            {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "sec", "key": "k"}}}
        ],
        "volumeMounts": [
            {"name": "z", "mountPath": "/z"},
            {"name": "a", "mountPath": "/a", "readOnly": true}
        ],
    });
    let second = json!({
        "name": "d",
        "image": "i",
        "livenessProbe": probe(
            "httpGet",
            json!({"scheme": "HTTPS", "host": "h.example", "path": "/a b?x=y", "port": "web"})
        ),
        "readinessProbe": probe("grpc", json!({"port": 9, "service": "svc"})),
    });
    let mut out = Description::default();
    let pod = LivePod { metadata: &json!({"name": "df"}), statuses: &Value::Null };
    describe_containers(0, "Containers", &json!([first, second]), Some(pod), &mut out);
    let expected = "Containers:
  c:
    Image:      i
    Port:       <none>
    Host Port:  <none>
    Requests:
      cpu:      100m
    Liveness:   http-get http://:80/ delay=0s timeout=1s period=10s #success=1 #failure=3
    Readiness:  exec [sh -c exit 0] delay=0s timeout=1s period=10s #success=1 #failure=3
    Startup:    tcp-socket :web delay=0s timeout=1s period=10s #success=1 #failure=3
    Environment Variables from:
      cm   ConfigMap with prefix 'Q_'  Optional: false
      sec  Secret                      Optional: true
    Environment:
      NAME:  df (v1:metadata.name)
      IP:     (v1:status.podIP)
      CPU:   1 (requests.cpu)
      CPUM:  100 (requests.cpu)
      MEM:   0 (limits.memory)
      KEY:   <set to the key 'k' in secret 'sec'>  Optional: false
    Mounts:
      /a from a (ro)
      /z from z (rw)
  d:
    Image:        i
    Port:         <none>
    Host Port:    <none>
    Liveness:     http-get https://h.example:web/a%20b%3Fx=y delay=0s timeout=1s period=10s #success=1 #failure=3
    Readiness:    grpc <pod>:9 svc delay=0s timeout=1s period=10s #success=1 #failure=3
    Environment:  <none>
    Mounts:       <none>
";
    assert_eq!(align(&out.finish()), expected);
}

#[test]
fn config_map_and_secret_output_matches_kubectl() {
    let object = json!({"metadata": {"name": "o", "namespace": "n"}, "type": "Opaque",
        "data": {"ca.crt": "one\ntwo\n", "b": "eA=="}, "binaryData": {"bin": "AAECAw=="}});
    let heading =
        "Name:         o\nNamespace:    n\nLabels:       <none>\nAnnotations:  <none>\n\n";
    let mut out = Description::default();
    data::describe_config_map(&object, &mut out);
    let expected = "Data\n====\nb:\n----\neA==\n\nca.crt:\n----\none\ntwo\n\n\n\nBinaryData\n\
         ====\nbin: 4 bytes\n\n";
    assert_eq!(align(&out.finish()), format!("{heading}{expected}"));
    let secret = json!({
        "metadata": object["metadata"],
        "type": "Opaque",
        "data": {"password": "MTIzNDU=", "b": "eA=="},
    });
    let mut out = Description::default();
    data::describe_secret(&secret, &mut out);
    let expected = "Type:  Opaque\n\nData\n====\nb:         1 bytes\npassword:  5 bytes\n";
    assert_eq!(align(&out.finish()), format!("{heading}{expected}"));
}
