#!/usr/bin/env bash
# kubectl 1.34.3: the certificate of an https:// proxy is verified with the cluster's CA. A proxy
# that the host trusts is rejected as soon as the cluster has a CA of its own. piecework verifies
# the proxy with the host's CAs (docs/reference/compat.md).
#
# Output seen:
#   without a cluster CA: accepted
#   with a cluster CA: rejected
#
# Requires micromamba, openssl, curl and python3.
set -euo pipefail
work=$(mktemp -d) server=
trap '[ -z "$server" ] || kill "$server"; rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" --override-channels -c conda-forge \
  kubernetes-client=1.34.3 >/dev/null
for name in proxy cluster; do
  openssl req -x509 -newkey rsa:2048 -nodes -keyout $name.key -out $name.crt -subj /CN=$name \
    -addext subjectAltName=IP:127.0.0.1 2>/dev/null
done
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
# Its answer to CONNECT, "Unsupported method", shows that the handshake succeeded.
python3 - "$port" 2>/dev/null <<'END' &
import http.server, ssl, sys
server = http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), http.server.BaseHTTPRequestHandler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("proxy.crt", "proxy.key")
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
END
server=$!
curl -sk --retry 30 --retry-delay 1 --retry-connrefused "https://127.0.0.1:$port" >/dev/null

connect() {
  case $(env -i HOME="$work" SSL_CERT_FILE=proxy.crt HTTPS_PROXY="https://127.0.0.1:$port" \
    env/bin/kubectl --server https://api.test --token unused "$@" get --raw /version 2>&1) in
    *'Unsupported method'*) echo accepted ;;
    *proxyconnect*'unknown authority'*) echo rejected ;;
  esac
}
without=$(connect) with=$(connect --certificate-authority cluster.crt)
printf 'without a cluster CA: %s\nwith a cluster CA: %s\n' "$without" "$with"
[ "$without $with" = 'accepted rejected' ]
