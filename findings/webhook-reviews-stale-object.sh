#!/usr/bin/env bash
# kube-apiserver 1.34.3: one PATCH can reach a validating webhook twice, first with an `oldObject`
# that the same client has already replaced, although nobody else writes the object. The first
# attempt uses the watch cache, which lags behind etcd. With --watch-cache=false there is exactly
# one review for each request.
#
# Output seen (the first count varies):
#   --watch-cache=true: 3200 patches, 795 extra reviews of stale objects
#   --watch-cache=false: 3200 patches, 0 extra reviews of stale objects
#
# Requires micromamba, etcd, curl, openssl and python3.
set -euo pipefail
work=$(mktemp -d) servers=()
trap 'kill -9 "${servers[@]}"; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" --override-channels -c conda-forge \
  kubernetes-server=1.34.3 >/dev/null
find_port() { python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }
store=http://127.0.0.1:$(find_port) token=$(openssl rand -hex 16)
etcd --listen-client-urls "$store" --advertise-client-urls "$store" \
  --listen-peer-urls "http://127.0.0.1:$(find_port)" &>etcd.log &
servers+=($!)
openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out certificate -subj /CN=local \
  -addext subjectAltName=IP:127.0.0.1 2>/dev/null
echo "$token,admin,admin,system:masters" > tokens

cat > count.py <<'PYTHON'
import base64, http.client, http.server, json, ssl, sys, threading
from concurrent.futures import ThreadPoolExecutor

port, token, cache = sys.argv[1:]
CLIENTS, PATCHES, PATH = 16, 200, "/api/v1/namespaces/default/configmaps"
steps = []

class Webhook(http.server.BaseHTTPRequestHandler):
    protocol_version, wbufsize = "HTTP/1.1", -1
    def log_message(self, *_): pass
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        steps.append(int(request["object"]["data"]["n"]) - int(request["oldObject"]["data"]["n"]))
        body = json.dumps(review | {"response": {"uid": request["uid"], "allowed": True}}).encode()
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

def connect():
    context = ssl.create_default_context(cafile="certificate")
    connection = http.client.HTTPSConnection("127.0.0.1", port, context=context)
    def send(method, path, body):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {token}", "Content-Type": kind}
        connection.request(method, path, json.dumps(body), headers)
        response = connection.getresponse()
        text = response.read()
        assert response.status < 300, text
    return send

def count_up(name, patches=PATCHES):
    send = connect()
    send("POST", PATH, {"metadata": {"name": name, "labels": {"counter": ""}}, "data": {"n": "0"}})
    for n in range(1, patches + 1):
        send("PATCH", f"{PATH}/{name}", {"data": {"n": str(n)}})

http.server.ThreadingHTTPServer.request_queue_size = 64
server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("certificate", "key")
server.socket = context.wrap_socket(server.socket, server_side=True)
threading.Thread(target=server.serve_forever, daemon=True).start()
connect()("POST", "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", {
    "metadata": {"name": "counter"},
    "webhooks": [{
        "name": "counter.example.com", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "objectSelector": {"matchLabels": {"counter": ""}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"],
                   "resources": ["configmaps"]}],
        "clientConfig": {"url": f"https://127.0.0.1:{server.server_port}",
                         "caBundle": base64.b64encode(open("certificate", "rb").read()).decode()},
    }],
})
assert any(count_up(f"probe-{n}", 1) or steps for n in range(1000)), "the webhook is not called"
steps.clear()
with ThreadPoolExecutor(CLIENTS) as pool:
    list(pool.map(count_up, [f"counter-{n}" for n in range(CLIENTS)]))
stale = len(steps) - steps.count(1)
print(f"--watch-cache={cache}: {CLIENTS * PATCHES} patches, {stale} extra reviews of stale objects")
assert steps.count(1) == CLIENTS * PATCHES and (stale > 0) == (cache == "true")
PYTHON

for cache in true false; do
  port=$(find_port)
  env/bin/kube-apiserver --watch-cache=$cache --etcd-servers "$store" --etcd-prefix /$cache \
    --tls-cert-file certificate --tls-private-key-file key --token-auth-file tokens \
    --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port "$port" \
    --endpoint-reconciler-type none --service-account-issuer https://example.com \
    --service-account-key-file key --service-account-signing-key-file key &>$cache.log &
  servers+=($!)
  curl -sf --cacert certificate --retry 60 --retry-delay 1 --retry-all-errors \
    -H "Authorization: Bearer $token" "https://127.0.0.1:$port/api/v1/namespaces/default" >/dev/null
  python3 count.py "$port" "$token" $cache
done
