"""Runs a kopf operator that makes a Job of each Greeting, and prints `ok NAME` after each check.

Usage: kopf_operator.py CERTIFICATES, a directory with ca.crt, member.crt and member.key.
"""

import sys
import threading
import time
from pathlib import Path

import kopf
import yaml
from kubernetes import client, config

CERTIFICATES = Path(sys.argv[1])
DEFINITION = Path(__file__).parents[2] / "cases/greeting-chart/crds/greetings.yaml"
GREETINGS = ("example.com", "v1", "default", "greetings")
TIMEOUT_SECONDS = 60

config.load_kube_config()
batch, core, custom = client.BatchV1Api(), client.CoreV1Api(), client.CustomObjectsApi()
finalized = threading.Event()


@kopf.on.startup()
def configure(settings, **_):
    settings.admission.managed = "greetings.example.com"
    settings.admission.server = kopf.WebhookServer(
        addr="127.0.0.1",
        cafile=CERTIFICATES / "ca.crt",
        certfile=CERTIFICATES / "member.crt",
        pkeyfile=CERTIFICATES / "member.key",
    )


@kopf.on.validate("greetings", operations=["CREATE"])
def refuse_shouting(spec, **_):
    if spec["text"].isupper():
        raise kopf.AdmissionError("do not shout", code=403)


@kopf.on.mutate("greetings", operations=["CREATE"])
def set_recipient(spec, patch, **_):
    patch.spec["recipient"] = spec.get("recipient", "world")


@kopf.on.create("greetings")
def create_job(name, namespace, spec, **_):
    command = ["echo", spec["text"], spec["recipient"]]
    container = {"name": "main", "image": "busybox", "command": command}
    template = {"spec": {"restartPolicy": "Never", "containers": [container]}}
    job = {"metadata": {"name": name}, "spec": {"template": template}}
    kopf.adopt(job)
    # kopf writes the result to the Greeting's status.
    return batch.create_namespaced_job(namespace, job).metadata.name


@kopf.on.delete("greetings")
def finalize(**_):
    finalized.set()


def create_greeting(text, **options):
    """Return the new Greeting, or the body of the error."""
    body = {"apiVersion": "example.com/v1", "kind": "Greeting", "metadata": {"name": "first"}}
    body["spec"] = {"text": text}
    try:
        return custom.create_namespaced_custom_object(*GREETINGS, body, **options)
    except client.ApiException as error:
        return error.body


def wait_for(text, read):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while text not in (actual := str(read())):
        assert time.monotonic() < deadline, f"{text} is not in {actual}"
        time.sleep(0.1)


def check():
    wait_for("do not shout", lambda: create_greeting("HELLO", dry_run="All"))
    print("ok validation")
    wait_for("world", lambda: create_greeting("hello", dry_run="All"))
    print("ok mutation")

    assert create_greeting("hello")["spec"] == {"text": "hello", "recipient": "world"}
    wait_for("'create_job': 'first'", lambda: custom.list_namespaced_custom_object(*GREETINGS))
    wait_for("1", lambda: batch.read_namespaced_job("first", "default").status.succeeded)
    [pod] = core.list_namespaced_pod("default").items
    assert "hello world" in core.read_namespaced_pod_log(pod.metadata.name, "default")
    print("ok job")

    custom.delete_namespaced_custom_object(*GREETINGS, "first")
    wait_for("0", lambda: len(batch.list_namespaced_job("default").items))
    assert finalized.is_set()
    print("ok deletion")


definition = yaml.safe_load(DEFINITION.read_text())
client.ApiextensionsV1Api().create_custom_resource_definition(definition)
wait_for("example.com/v1", client.ApisApi().get_api_versions)

stop = threading.Event()
options = {"clusterwide": True, "standalone": True, "stop_flag": stop}
operator = threading.Thread(target=kopf.run, kwargs=options, daemon=True)
operator.start()
try:
    check()
finally:
    stop.set()
    operator.join(TIMEOUT_SECONDS)
