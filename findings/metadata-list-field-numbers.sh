#!/usr/bin/env bash
# kube-apiserver 1.34.3: PartialObjectMetadataList looks the same in meta.k8s.io/v1 and v1beta1 as
# JSON, but its two protobuf fields are swapped. In v1, as in ordinary lists, the items are field 2;
# in v1beta1 they are field 1. A generic list codec therefore misreads v1beta1.
#
# Output seen:
#   v1: items are field 2
#   v1beta1: items are field 1
#
# Requires micromamba, curl, openssl and python3.
set -euo pipefail
work=$(mktemp -d) pids=()
trap 'kill -9 "${pids[@]}" 2>/dev/null || true; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" --override-channels -c conda-forge \
  kubernetes-server=1.34.3 etcd=3.4.16 >/dev/null
free_port() { python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }
etcd_url=http://127.0.0.1:$(free_port) port=$(free_port) token=$(openssl rand -hex 16)
openssl genrsa -out key.pem 2048 2>/dev/null
echo "$token,admin,1,system:masters" > tokens.csv
env/bin/etcd --listen-client-urls "$etcd_url" --advertise-client-urls "$etcd_url" \
  --listen-peer-urls "http://127.0.0.1:$(free_port)" >etcd.log 2>&1 &
pids+=($!)
env/bin/kube-apiserver --etcd-servers="$etcd_url" --bind-address=127.0.0.1 --secure-port="$port" \
  --advertise-address=192.0.2.1 --endpoint-reconciler-type=none --cert-dir=certs \
  --token-auth-file=tokens.csv --service-account-issuer=https://example.com \
  --service-account-key-file=key.pem --service-account-signing-key-file=key.pem >api.log 2>&1 &
pids+=($!)
get() {
  curl -skf --retry 120 --retry-delay 1 --retry-all-errors -H "Authorization: Bearer $token" \
    -H "Accept: $2" -o "$3" "https://127.0.0.1:$port/api/v1/$1"
}
get namespaces/kube-system application/json ready.json
for version in v1 v1beta1; do
  get namespaces "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=$version" $version.pb
done
python3 - <<'PYTHON'
import io

def read_fields(data):
    """Yields (number, bytes) for a message whose fields are all length-delimited."""
    stream = io.BytesIO(data)
    def read_varint():
        byte = stream.read(1)[0]
        return byte if byte < 128 else byte - 128 + 128 * read_varint()
    while stream.tell() < len(data):
        yield read_varint() >> 3, stream.read(read_varint())

for version, expected in [("v1", 2), ("v1beta1", 1)]:
    message = dict(read_fields(open(f"{version}.pb", "rb").read()[4:]))[2]
    number = next(number for number, value in read_fields(message) if b"kube-system" in value)
    print(f"{version}: items are field {number}")
    assert number == expected
PYTHON
