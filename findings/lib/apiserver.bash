# Shared setup for findings that need a real kube-apiserver. Creates $work and changes into it.
work=$(mktemp -d) servers=()
trap 'kill -9 "${servers[@]}"; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work" || exit

find_port() {
  python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'
}

# start_apiserver PACKAGE...: installs conda-forge packages in env/, and starts a server without
# nodes or controllers. It listens on $port, and its administrator has $token.
start_apiserver() {
  micromamba create -q -y -p "$work/env" --override-channels -c conda-forge "$@" >/dev/null
  local store
  store=http://127.0.0.1:$(find_port) port=$(find_port) token=$(openssl rand -hex 16)
  etcd --listen-client-urls "$store" --advertise-client-urls "$store" \
    --listen-peer-urls "http://127.0.0.1:$(find_port)" &>etcd.log &
  servers+=($!)
  openssl genrsa -out key 2048 2>/dev/null
  echo "$token,admin,admin,system:masters" > tokens
  env/bin/kube-apiserver --etcd-servers "$store" --cert-dir certs --token-auth-file tokens \
    --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port "$port" \
    --endpoint-reconciler-type none --service-account-issuer https://example.com \
    --service-account-key-file key --service-account-signing-key-file key &>apiserver.log &
  servers+=($!)
  curl -skf --retry 60 --retry-delay 1 --retry-all-errors -H "Authorization: Bearer $token" \
    "https://127.0.0.1:$port/api/v1/namespaces/default" >/dev/null
}

kubectl() {
  env/bin/kubectl --kubeconfig /dev/null --cache-dir cache --token "$token" \
    --server "https://127.0.0.1:$port" --certificate-authority certs/apiserver.crt "$@"
}
