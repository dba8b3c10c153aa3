"""Sends the same requests to kube-apiserver and to piecework, and prints every difference.

Usage: compare.py UPSTREAM_KUBECONFIG OUR_KUBECONFIG CERTIFICATES CASES.yaml...

kube-apiserver must run with --watch-cache=false.
CERTIFICATES is a directory with ca.crt, and member.crt and member.key for 127.0.0.1.

A file maps the names of cases to steps. Each case has its own API group and namespace, written
$GROUP and $NAMESPACE. A step has one of these actions:

    define    Creates or replaces the CRD of Widget, given the schema of its `spec`. `root`,
              `versions` and `definition` are merged into the root schema, each version and the
              CRD's `spec`.
    propose   The same as a dry run.
    mutate, validate
              Registers a list of webhooks. Each answers with its `reply`.
    create, replace, apply, merge, strategic, patch, get, list, delete
              A request with this body. `name`, `version`, `subresource`, `path`, `query` and `as`
              change its target and the form of the answer. A string is sent as it is.

`code` is upstream's status if the request fails. `ours` is our status where it differs on purpose.
`ignore` lists fields that may differ, such as a message that comes from a Go library.
All AdmissionReviews are compared. Caches convert objects too, so only the latest ConversionReview
is, and only with `conversion: true`.
"""

import base64
import json
import ssl
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import urllib3
import yaml
from kubernetes import config

TIMEOUT_SECONDS = 60
# kube-apiserver delays the first creates of each new kind by two seconds.
CONCURRENT_CASES = 16
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
GENERATED_FIELDS = {"uid", "creationTimestamp", "deletionTimestamp", "time", "continue"}
UNORDERED_LISTS = {"causes", "managedFields", "resources", "verbs"}
REQUESTS = {
    "create": ("POST", "json"),
    "replace": ("PUT", "json"),
    "apply": ("PATCH", "apply-patch+yaml"),
    "merge": ("PATCH", "merge-patch+json"),
    "strategic": ("PATCH", "strategic-merge-patch+json"),
    "patch": ("PATCH", "json-patch+json"),
    "get": ("GET", "json"),
    "list": ("GET", "json"),
    "delete": ("DELETE", "json"),
}


class Client:
    def __init__(self, kubeconfig, retries):
        settings = config.new_client_from_config(kubeconfig).configuration
        self.url = settings.host
        self.headers = {auth["key"]: auth["value"] for auth in settings.auth_settings().values()}
        # The fixture's CA has no key identifier, which newer Pythons demand by default.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(settings.ssl_ca_cert)
        if settings.cert_file:
            context.load_cert_chain(settings.cert_file, settings.key_file)
        self.pool = urllib3.PoolManager(
            maxsize=CONCURRENT_CASES, ssl_context=context, timeout=TIMEOUT_SECONDS, retries=retries
        )

    def send(self, action, path, body=None, form=None):
        method, content_type = REQUESTS[action]
        headers = self.headers | {
            "Accept": "application/json" + (f";as={form};g=meta.k8s.io;v=v1" if form else ""),
            "Content-Type": f"application/{content_type}",
            "Impersonate-User": "ann",
            "Impersonate-Group": "system:masters",
            "User-Agent": "compare",
        }
        body = body if body is None or isinstance(body, str) else json.dumps(body)
        response = self.pool.request(method, self.url + path, body=body, headers=headers)
        return {
            "code": response.status,
            "warnings": sorted(response.headers.getlist("Warning")),
            "body": response.json() if response.data.startswith(b"{") else response.data.decode(),
        }


class WebhookServer(ThreadingHTTPServer):
    request_queue_size = 4 * CONCURRENT_CASES

    def __init__(self, certificates):
        super().__init__(("127.0.0.1", 0), ReviewHandler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificates / "member.crt", certificates / "member.key")
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.ca_bundle = base64.b64encode((certificates / "ca.crt").read_bytes()).decode()
        self.routes = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def add_route(self, path, respond):
        """Return the `clientConfig` of a webhook whose response is `respond(review)`."""
        self.routes[path] = respond
        return {"url": f"https://127.0.0.1:{self.server_port}{path}", "caBundle": self.ca_bundle}


class ReviewHandler(BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        response = self.server.routes[self.path.partition("?")[0]](review)
        response = {"uid": review["request"]["uid"]} | response
        body = json.dumps(merge(review, {"request": None, "response": response})).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Case:
    """The state of one case on one server."""

    def __init__(self, client, webhooks, namespace):
        self.client, self.webhooks, self.namespace = client, webhooks, namespace
        self.group = f"{namespace}.example.com"
        self.scope = f"/namespaces/{namespace}"
        self.definitions = 0
        self.resource_versions = {}
        self.admissions, self.conversion = [], None

    def run(self, steps):
        """Return the normalized answer to each step."""
        self.client.send("create", "/api/v1/namespaces", {"metadata": {"name": self.namespace}})
        text = json.dumps(steps).replace("$GROUP", self.group).replace("$NAMESPACE", self.namespace)
        return [self.run_step(step) for step in json.loads(text)]

    def run_step(self, step):
        [action] = step.keys() & {*REQUESTS, "define", "propose", "mutate", "validate"}
        self.admissions.clear()
        if action in REQUESTS:
            answer = self.request(action, step) | {"admissions": self.admissions}
            if step.get("conversion"):
                answer["conversion"] = self.conversion
        else:
            send = self.define if action in ("define", "propose") else self.register
            answer = send(action, step)
            # Controllers write to these concurrently.
            answer = merge(answer, {"body": {"metadata": None, "status": None}})
        return self.normalize(answer, step.get("ignore", []))

    def request(self, action, step):
        api_version = f"{self.group}/{step.get('version', 'v1')}"
        name, body = step.get("name", "a"), step[action]
        path = step.get("path", f"/apis/{api_version}{self.scope}/widgets")
        if name and action not in ("create", "list"):
            path += f"/{name}"
        if "subresource" in step:
            path += f"/{step['subresource']}"
        if action in ("create", "replace", "apply") and not isinstance(body, str):
            body = {"apiVersion": api_version, "kind": "Widget"} | body
            body["metadata"] = {"name": name} | body.get("metadata", {})
            if action == "replace":
                current = self.client.send("get", path)["body"]["metadata"]
                body["metadata"].setdefault("resourceVersion", current.get("resourceVersion"))
        query = step.get("query", "fieldManager=first" if action == "apply" else "")
        answer = self.client.send(action, f"{path}?{query}", body, step.get("as"))
        if action == "list":
            answer = merge(answer, {"body": {"metadata": {"resourceVersion": None}}})
        return answer

    def define(self, action, step):
        root = {"type": "object", "properties": {"spec": {"type": "object"} | step[action]}}
        schema = {"openAPIV3Schema": merge(root, step.get("root", {}))}
        versions = [
            merge({"name": f"v{n}", "served": True, "storage": n == 1, "schema": schema}, version)
            for n, version in enumerate(step.get("versions", [{}]), 1)
        ]
        names = {"plural": "widgets", "kind": "Widget"}
        spec = {"group": self.group, "names": names, "scope": "Namespaced", "versions": versions}
        spec = merge(spec, step.get("definition", {}))
        if webhook := spec.get("conversion", {}).get("webhook"):
            webhook["clientConfig"] = self.webhooks.add_route(f"/{self.group}", self.convert)
        name = f"widgets.{self.group}"
        body = {"metadata": {"name": name}, "spec": spec}
        if action == "propose":
            return self.client.send("create", f"{DEFINITIONS}?dryRun=All", body)

        self.definitions += 1
        if self.definitions == 1:
            marker = "columnDefinitions"
            self.scope = self.scope if spec["scope"] == "Namespaced" else ""
            answer = self.client.send("create", DEFINITIONS, body)
        else:
            # A new column shows when the server has begun to use this definition.
            marker = f"Definition{self.definitions}"
            column = {"name": marker, "type": "string", "jsonPath": ".kind"}
            versions[0]["additionalPrinterColumns"] = [column]
            answer = self.client.send("merge", f"{DEFINITIONS}/{name}", body)
        if answer["code"] < 300:
            path = f"/apis/{self.group}/{versions[0]['name']}/widgets"
            self.wait_for(marker, "list", path, form="Table")
            # Upstream serves a kind before it is established, which freezes its scope. Discovery
            # follows that, and another controller adds the versions to their group one by one.
            for served in (f"{self.group}/{v['name']}" for v in versions if v["served"]):
                self.wait_for('"widgets"', "list", f"/apis/{served}")
                self.wait_for(f'"{served}"', "list", "/apis")
        return answer

    def convert(self, review):
        """Rename `spec.size` of v1 to `spec.count`, or back. `spec.fault` spoils the result."""
        self.conversion = review
        version = review["request"]["desiredAPIVersion"]
        old, new = ("count", "size") if version.endswith("/v1") else ("size", "count")
        objects = []
        for source in review["request"]["objects"]:
            spec = source.get("spec", {})
            if spec.get("fault") == "refuse":
                return {"result": {"status": "Failure", "message": "not today"}}
            change = {"apiVersion": version, "spec": {old: None, new: spec.get(old)}}
            objects.append(merge(merge(source, change), json.loads(spec.get("fault", "{}"))))
        return {"result": {"status": "Success"}, "convertedObjects": objects}

    def register(self, action, step):
        # The last webhook shows when the server has begun to use this configuration.
        marker = f"{action}-probe"
        probe = {
            "rule": {"apiGroups": [""], "resources": ["secrets"]},
            "objectSelector": {"matchLabels": {marker: ""}},
            "reply": {"allowed": False, "status": {"message": "registered"}},
        }
        webhooks = [
            self.build_webhook(f"{action}{index}.{self.group}", dict(fields))
            for index, fields in enumerate(step[action] + [probe])
        ]
        path = f"/apis/admissionregistration.k8s.io/v1/{action[:-1]}ingwebhookconfigurations"
        body = {"metadata": {"name": self.group}, "webhooks": webhooks}
        answer = self.client.send("create", path, body)
        if answer["code"] < 300:
            secret = {"metadata": {"name": marker, "labels": {marker: ""}}}
            path = f"/api/v1/namespaces/{self.namespace}/secrets?dryRun=All"
            self.wait_for("registered", "create", path, secret)
        return answer

    def build_webhook(self, name, fields):
        reply = {"allowed": True} | fields.pop("reply", {})
        if "patch" in reply:
            reply["patch"] = base64.b64encode(json.dumps(reply["patch"]).encode()).decode()
            reply.setdefault("patchType", "JSONPatch")

        def respond(review):
            # Upstream updates the field managers before mutation, and piecework after it.
            unmanaged = {"metadata": {"managedFields": None}}
            if name.startswith("mutate") and review["request"]["object"]:
                review = merge(review, {"request": {"object": unmanaged}})
            self.admissions.append({"webhook": name} | review)
            return reply

        rule = {
            "apiGroups": [self.group],
            "apiVersions": ["v1"],
            "operations": ["*"],
            "resources": ["widgets"],
        }
        defaults = {
            "name": name,
            "admissionReviewVersions": ["v1"],
            "clientConfig": self.webhooks.add_route(f"/{name}", respond),
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": self.namespace}},
            "rules": [rule | fields.pop("rule", {})],
            "sideEffects": "None",
        }
        return merge(defaults, fields)

    def wait_for(self, text, *request, **options):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while text not in (answer := json.dumps(self.client.send(*request, **options))):
            if time.monotonic() > deadline:
                raise TimeoutError(f"{self.client.url} did not answer with {text}: {answer}")
            time.sleep(0.1)

    def normalize(self, value, ignored):
        """Remove what may differ between two servers that behave alike."""
        if isinstance(value, list):
            return [self.normalize(item, ignored) for item in value]
        if not isinstance(value, dict):
            return value
        result = {}
        for key in sorted(value.keys() - set(ignored)):
            field = self.normalize(value[key], ignored)
            if key in GENERATED_FIELDS and isinstance(field, str):
                field = bool(field)
            elif key == "resourceVersion":
                # Still shows whether a write has changed anything.
                field = self.resource_versions.setdefault(field, len(self.resource_versions))
            elif key in UNORDERED_LISTS and isinstance(field, list):
                field.sort(key=json.dumps)
            result[key] = field
        # The message repeats the causes, in the random order of a Go map.
        if result.get("kind") == "Status" and result.get("details", {}).get("causes"):
            result.pop("message", None)
        return result


def merge(target, patch):
    """Return the result of a JSON merge patch (RFC 7386)."""
    if not isinstance(patch, dict):
        return patch
    result = dict(target) if isinstance(target, dict) else {}
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = merge(result.get(key), value)
    return result


def find_differences(upstream, ours, path=""):
    if isinstance(upstream, dict) and isinstance(ours, dict):
        for key in sorted(upstream.keys() | ours.keys()):
            pair = upstream.get(key, "(absent)"), ours.get(key, "(absent)")
            yield from find_differences(*pair, f"{path}.{key}")
    elif isinstance(upstream, list) and isinstance(ours, list) and len(upstream) == len(ours):
        for index, pair in enumerate(zip(upstream, ours)):
            yield from find_differences(*pair, f"{path}[{index}]")
    # Unlike Python's equality, this tells 1 from 1.0 and from true.
    elif (expected := json.dumps(upstream)) != (actual := json.dumps(ours)):
        yield f"{path}\n    upstream {expected:.900}\n    here     {actual:.900}"


def check_step(step, upstream, ours):
    if upstream["code"] not in ([step["code"]] if "code" in step else [200, 201]):
        yield f"the case is wrong: upstream answers {json.dumps(upstream):.900}"
    elif ours["code"] != (code := step.get("ours", upstream["code"])):
        yield f"expected {code}, got {ours['code']}: {json.dumps(ours['body']):.900}"
    elif "ours" not in step:
        yield from find_differences(upstream, ours)


def main(upstream, ours, certificates, *files):
    # While kube-apiserver replaces the handler of a kind, it refuses requests with Retry-After.
    when_asked = urllib3.Retry(10, read=False, other=0, allowed_methods=None)
    clients = [Client(upstream, retries=when_asked), Client(ours, retries=False)]
    webhooks = WebhookServer(Path(certificates))

    def compare(case):
        name, steps = case
        namespace = f"case-{uuid.uuid4().hex[:8]}"
        try:
            answers = [Case(client, webhooks, namespace).run(steps) for client in clients]
        except (TimeoutError, urllib3.exceptions.HTTPError) as error:
            return [f"{name}: {error}"]
        return [
            f"{name}, step {number}: {difference}"
            for number, compared in enumerate(zip(steps, *answers), 1)
            for difference in check_step(*compared)
        ]

    cases = [case for file in files for case in yaml.safe_load(Path(file).read_text()).items()]
    with ThreadPoolExecutor(CONCURRENT_CASES) as pool:
        differences = [line for lines in pool.map(compare, cases) for line in lines]
    print(*differences, f"{len(differences)} differences in {len(cases)} cases", sep="\n")
    return 1 if differences or not cases else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
