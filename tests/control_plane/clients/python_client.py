"""Tests the official Python client against a running server.

Usage: python_client.py KUBECONFIG NAMESPACE

Prints `ok NAME` for each passing case, and exits with a traceback on failure.
"""

import json
import sys
import tempfile

from kubernetes import client, config, dynamic, stream, utils, watch
from kubernetes.client.rest import ApiException

KUBECONFIG, NAMESPACE = sys.argv[1:3]
config.load_kube_config(KUBECONFIG)
core, batch = client.CoreV1Api(), client.BatchV1Api()
# Makes a missed event fail the test instead of hanging it.
TIMEOUT_SECONDS = 60


def job(name, script, **spec):
    container = client.V1Container(name="main", image="busybox", command=["sh", "-c", script])
    pod = client.V1PodSpec(
        containers=[container], restart_policy="Never", termination_grace_period_seconds=1
    )
    template = client.V1PodTemplateSpec(spec=pod)
    return client.V1Job(
        metadata=client.V1ObjectMeta(name=name), spec=client.V1JobSpec(template=template, **spec)
    )


def expect_error(code, reason, call, *arguments, **options):
    try:
        call(*arguments, **options)
    except ApiException as error:
        body = json.loads(error.body)
        assert (error.status, body["code"], body["reason"], body["status"]) == (
            code,
            code,
            reason,
            "Failure",
        ), error.body
        assert body["kind"] == "Status" and body["apiVersion"] == "v1", body
        return body
    raise AssertionError(f"{call.__name__} should have failed with {code}")


def to_dict(response):
    """Converts a DELETE response to a dict. Newer clients already return one."""
    return (
        response
        if isinstance(response, dict)
        else client.ApiClient().sanitize_for_serialization(response)
    )


def watch_until(predicate, call, *arguments, **options):
    """Returns the first watched object that satisfies `predicate`."""
    for event in watch.Watch().stream(call, *arguments, timeout_seconds=TIMEOUT_SECONDS, **options):
        if event["type"] in ("ADDED", "MODIFIED") and predicate(event["object"]):
            return event["object"]
    raise AssertionError("the watch ended")


def start_pod(name, script):
    batch.create_namespaced_job(NAMESPACE, job(name, script))
    pod = watch_until(
        lambda pod: pod.status.phase == "Running",
        core.list_namespaced_pod,
        NAMESPACE,
        label_selector=f"job-name={name}",
    )
    return pod.metadata.name


def pod_metrics():
    """Makes the request with which Toil looks for Pods that are stuck at their memory limit."""

    def list_metrics(name):
        return client.CustomObjectsApi().list_namespaced_custom_object(
            "metrics.k8s.io", "v1beta1", NAMESPACE, "pods", field_selector=f"metadata.name={name}"
        )["items"]

    assert list_metrics("absent") == []
    name = start_pod("measured", "sleep 600")
    # An overloaded node is omitted from the list.
    (metrics,) = next(filter(None, (list_metrics(name) for _ in range(20))))
    assert int(metrics["containers"][0]["usage"]["memory"].removesuffix("Ki")) > 0, metrics


def typed_jobs():
    created = batch.create_namespaced_job(NAMESPACE, job("typed", "true", suspend=True))
    assert (
        created.spec.completions,
        created.spec.parallelism,
        created.spec.backoff_limit,
        created.spec.completion_mode,
    ) == (1, 1, 6, "NonIndexed")
    assert (
        created.metadata.uid
        and created.metadata.creation_timestamp.tzinfo
        and created.metadata.generation == 1
    )
    # Wait for the Suspended condition. After that, the controller makes no conflicting writes.
    watch_until(
        lambda job: job.status.conditions,
        batch.list_namespaced_job,
        NAMESPACE,
        field_selector="metadata.name=typed",
    )
    read = batch.read_namespaced_job("typed", NAMESPACE)
    assert read.spec.selector.match_labels == {
        "batch.kubernetes.io/controller-uid": read.metadata.uid
    }
    # The client sends timestamps with a +00:00 offset and unset fields as null.
    read.metadata.labels = {"a": "b"}
    replaced = batch.replace_namespaced_job("typed", NAMESPACE, read)
    assert (
        replaced.metadata.labels["a"] == "b"
        and replaced.metadata.creation_timestamp == created.metadata.creation_timestamp
    )
    body = expect_error(409, "Conflict", batch.replace_namespaced_job, "typed", NAMESPACE, read)
    assert body["details"] == {"name": "typed", "group": "batch", "kind": "jobs"}, body
    assert (
        batch.patch_namespaced_job(
            "typed", NAMESPACE, {"spec": {"parallelism": 3}}
        ).spec.parallelism
        == 3
    )
    operations = [{"op": "replace", "path": "/spec/parallelism", "value": 2}]
    assert batch.patch_namespaced_job("typed", NAMESPACE, operations).spec.parallelism == 2
    status = batch.patch_namespaced_job_status(
        "typed", NAMESPACE, {"status": {"ready": 0}, "spec": {"parallelism": 9}}
    )
    assert status.status.ready == 0 and status.spec.parallelism == 2
    assert batch.read_namespaced_job_status("typed", NAMESPACE).spec.parallelism == 2
    listed = batch.list_namespaced_job(NAMESPACE, label_selector="a=b", limit=1)
    assert [item.metadata.name for item in listed.items] == [
        "typed"
    ] and listed.metadata.resource_version
    cron = client.V1CronJobSpec(
        schedule="0 3 * * *", job_template=client.V1JobTemplateSpec(spec=job("x", "true").spec)
    )
    cron = client.V1CronJob(metadata=client.V1ObjectMeta(generate_name="nightly-"), spec=cron)
    cron = batch.create_namespaced_cron_job(NAMESPACE, cron)
    assert cron.metadata.name.startswith("nightly-") and cron.spec.concurrency_policy == "Allow"
    assert (
        to_dict(batch.delete_namespaced_cron_job(cron.metadata.name, NAMESPACE))["status"]
        == "Success"
    )
    # Without delete options, the Pods are orphaned through a finalizer.
    batch.delete_namespaced_job("typed", NAMESPACE)
    for event in watch.Watch().stream(
        batch.list_namespaced_job,
        NAMESPACE,
        field_selector="metadata.name=typed",
        timeout_seconds=TIMEOUT_SECONDS,
        resource_version=listed.metadata.resource_version,
    ):
        if event["type"] == "DELETED":
            break
    expect_error(404, "NotFound", batch.read_namespaced_job, "typed", NAMESPACE)


def errors():
    data = client.V1ConfigMap(
        metadata=client.V1ObjectMeta(name="twice"), data={"a": "1"}, binary_data={"b": "AAEC"}
    )
    assert core.create_namespaced_config_map(NAMESPACE, data).binary_data == {"b": "AAEC"}
    body = expect_error(409, "AlreadyExists", core.create_namespaced_config_map, NAMESPACE, data)
    assert body["message"] == 'configmaps "twice" already exists', body
    body = expect_error(
        422,
        "Invalid",
        batch.create_namespaced_job,
        NAMESPACE,
        job("wrong", "true", parallelism=-1, backoff_limit=-2),
    )
    assert [cause["field"] for cause in body["details"]["causes"]] == [
        "spec.parallelism",
        "spec.backoffLimit",
    ], body
    assert (
        body["details"]["kind"] == "Job"
        and body["details"]["causes"][0]["reason"] == "FieldValueInvalid"
    ), body
    body = expect_error(404, "NotFound", core.create_namespaced_config_map, "nowhere", data)
    assert body["message"] == 'namespaces "nowhere" not found', body
    expect_error(
        400, "BadRequest", core.list_namespaced_pod, NAMESPACE, field_selector="spec.nonsense=1"
    )
    expect_error(400, "BadRequest", core.list_namespaced_pod, NAMESPACE, label_selector="a b")
    deleted = core.delete_namespaced_config_map(
        "twice", NAMESPACE, body=client.V1DeleteOptions(propagation_policy="Background")
    )
    deleted = to_dict(deleted)
    assert deleted["status"] == "Success" and deleted["details"]["kind"] == "configmaps", deleted


def watches():
    start = core.list_namespaced_config_map(NAMESPACE).metadata.resource_version
    for name in ("w1", "w2"):
        core.create_namespaced_config_map(
            NAMESPACE,
            client.V1ConfigMap(metadata=client.V1ObjectMeta(name=name, labels={"w": "1"})),
        )
    core.patch_namespaced_config_map("w1", NAMESPACE, {"data": {"k": "v"}})
    core.delete_namespaced_config_map("w2", NAMESPACE)
    seen = []
    watcher = watch.Watch()
    for event in watcher.stream(
        core.list_namespaced_config_map,
        NAMESPACE,
        resource_version=start,
        label_selector="w",
        timeout_seconds=TIMEOUT_SECONDS,
        allow_watch_bookmarks=True,
    ):
        seen.append((event["type"], event["object"].metadata.name))
        if len(seen) == 4:
            watcher.stop()
    assert seen == [("ADDED", "w1"), ("ADDED", "w2"), ("MODIFIED", "w1"), ("DELETED", "w2")], seen
    # Resume from an intermediate resourceVersion.
    middle = core.read_namespaced_config_map("w1", NAMESPACE).metadata.resource_version
    rest = watch.Watch().stream(
        core.list_namespaced_config_map,
        NAMESPACE,
        resource_version=middle,
        label_selector="w",
        timeout_seconds=TIMEOUT_SECONDS,
    )
    assert next(rest)["type"] == "DELETED"
    core.create_namespaced_config_map(
        NAMESPACE, client.V1ConfigMap(metadata=client.V1ObjectMeta(name="w3", labels={"w": "1"}))
    )
    core.delete_collection_namespaced_config_map(NAMESPACE, label_selector="w=1")
    assert core.list_namespaced_config_map(NAMESPACE, label_selector="w").items == []
    # All pages of a list come from the same revision.
    for number in range(5):
        core.create_namespaced_config_map(
            NAMESPACE,
            client.V1ConfigMap(metadata=client.V1ObjectMeta(name=f"p{number}", labels={"p": "1"})),
        )
    page = core.list_namespaced_config_map(NAMESPACE, label_selector="p", limit=2)
    names, revision = [item.metadata.name for item in page.items], page.metadata.resource_version
    core.delete_namespaced_config_map("p4", NAMESPACE)
    while page.metadata._continue:
        page = core.list_namespaced_config_map(
            NAMESPACE, label_selector="p", limit=2, _continue=page.metadata._continue
        )
        assert page.metadata.resource_version == revision
        names += [item.metadata.name for item in page.items]
    assert names == ["p0", "p1", "p2", "p3", "p4"], names


def logs():
    pod = start_pod(
        "logs", "for i in 1 2 3; do echo line $i; done; until [ -e /tmp/go ]; do :; done; echo last"
    )
    lines = watch.Watch().stream(core.read_namespaced_pod_log, pod, NAMESPACE)
    assert [next(lines) for _ in range(3)] == ["line 1", "line 2", "line 3"]
    assert (
        stream.stream(
            core.connect_get_namespaced_pod_exec,
            pod,
            NAMESPACE,
            command=["touch", "/tmp/go"],
            stdout=True,
            stderr=True,
        )
        == ""
    )
    assert list(lines) == ["last"]
    done = watch_until(
        lambda job: job.status.succeeded == 1,
        batch.list_namespaced_job,
        NAMESPACE,
        field_selector="metadata.name=logs",
    )
    assert done.status.completion_time or done.status.conditions
    assert core.read_namespaced_pod_log(pod, NAMESPACE, tail_lines=1) == "last\n"
    settings = core.api_client.configuration
    host = settings.host.replace("https", "wss", 1)
    url = f"{host}/api/v1/namespaces/{NAMESPACE}/pods/{pod}/log?tailLines=1"
    for protocol, messages in [
        ("binary.k8s.io", [b"", b"last\n"]),
        ("base64.binary.k8s.io", ["", "bGFzdAo="]),
    ]:
        socket = stream.ws_client.create_websocket(
            settings, url, {"sec-websocket-protocol": protocol}
        )
        assert [socket.recv(), socket.recv()] == messages
    batch.delete_namespaced_job("logs", NAMESPACE, propagation_policy="Background")


def streams():
    pod = start_pod("streams", "exec nc -ll -p 8080 -e cat")
    run = lambda command, **options: stream.stream(
        core.connect_get_namespaced_pod_exec, pod, NAMESPACE, command=command, **options
    )
    assert run(["sh", "-c", "echo out; echo err >&2"], stdout=True, stderr=False) == "out\n"
    shell = run(["sh"], stdin=True, stdout=True, stderr=True, _preload_content=False)
    shell.write_stdin("echo to out; echo to err >&2\n")
    assert (
        shell.readline_stdout(timeout=TIMEOUT_SECONDS) == "to out"
        and shell.readline_stderr(timeout=TIMEOUT_SECONDS) == "to err"
    )
    shell.write_stdin("exit 3\n")
    shell.run_forever(timeout=TIMEOUT_SECONDS)
    assert shell.returncode == 3
    run(["sh", "-c", "until nc 127.0.0.1 8080 < /dev/null; do :; done"], stdout=True)
    socket = stream.portforward(
        core.connect_get_namespaced_pod_portforward, pod, NAMESPACE, ports="8080"
    ).socket(8080)
    socket.sendall(b"there and back")
    socket.settimeout(TIMEOUT_SECONDS)
    assert socket.recv(100) == b"there and back"
    socket.close()
    batch.delete_namespaced_job("streams", NAMESPACE, propagation_policy="Background")


def attached():
    container = client.V1Container(
        name="main",
        image="busybox",
        command=["sh", "-c", "read line; echo got $line"],
        stdin=True,
        stdin_once=True,
    )
    pod = client.V1Pod(
        metadata=client.V1ObjectMeta(name="attached"),
        spec=client.V1PodSpec(containers=[container], restart_policy="Never"),
    )
    core.create_namespaced_pod(NAMESPACE, pod)
    watch_until(
        lambda pod: pod.status.phase == "Running",
        core.list_namespaced_pod,
        NAMESPACE,
        field_selector="metadata.name=attached",
    )
    session = stream.stream(
        core.connect_get_namespaced_pod_attach,
        "attached",
        NAMESPACE,
        stdin=True,
        stdout=True,
        stderr=True,
        _preload_content=False,
    )
    session.write_stdin("hello\n")
    assert session.readline_stdout(timeout=TIMEOUT_SECONDS) == "got hello"
    session.run_forever(timeout=TIMEOUT_SECONDS)
    core.delete_namespaced_pod("attached", NAMESPACE, grace_period_seconds=0)


def manifests():
    with tempfile.NamedTemporaryFile("w", suffix=".yaml") as file:
        file.write(f"""apiVersion: v1
kind: ConfigMap
metadata: {{name: from-yaml, namespace: {NAMESPACE}}}
data: {{a: "1"}}
---
apiVersion: batch/v1
kind: Job
metadata: {{name: from-yaml, namespace: {NAMESPACE}}}
spec:
  suspend: true
  template:
    spec:
      restartPolicy: Never
      containers: [{{name: main, image: busybox}}]
""")
        file.flush()
        utils.create_from_yaml(client.ApiClient(), file.name)
    assert batch.read_namespaced_job("from-yaml", NAMESPACE).spec.suspend
    dynamic_client = dynamic.DynamicClient(client.ApiClient())
    jobs = dynamic_client.resources.get(api_version="batch/v1", kind="Job")
    applied = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": "from-yaml"},
        "spec": {"parallelism": 4},
    }
    applied = jobs.server_side_apply(
        applied, name="from-yaml", namespace=NAMESPACE, field_manager="python", force_conflicts=True
    )
    owner = [entry for entry in applied.metadata.managedFields if entry.manager == "python"][0]
    assert (applied.spec.parallelism, owner.operation, owner.fieldsV1.to_dict()) == (
        4,
        "Apply",
        {"f:spec": {"f:parallelism": {}}},
    )
    assert client.VersionApi().get_code().git_version.startswith("v1.")
    assert "jobs" in [resource.name for resource in batch.get_api_resources().resources]
    review = client.V1SelfSubjectAccessReview(
        spec={"resourceAttributes": {"verb": "create", "resource": "jobs", "group": "batch"}}
    )
    assert client.AuthorizationV1Api().create_self_subject_access_review(review).status.allowed


for case in (typed_jobs, errors, watches, logs, streams, attached, manifests, pod_metrics):
    case()
    print("ok", case.__name__, flush=True)
