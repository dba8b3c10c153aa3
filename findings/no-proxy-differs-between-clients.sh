#!/usr/bin/env bash
# curl 8.23.0, kubectl 1.34.3: the same NO_PROXY sends one through the proxy and the other past it,
# in both directions, so curl cannot test a cluster's proxy settings. piecework follows kubectl
# (docs/reference/configuration.md).
#
# Output seen:
#   0.0.0.0:2 curl=proxy kubectl=direct
#   .api.localhost curl=direct kubectl=proxy
#
# Requires micromamba.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" --override-channels -c conda-forge \
  curl=8.23.0 kubernetes-client=1.34.3 >/dev/null

# Neither port is open. The error tells which one was tried.
find_route() {
  local error
  error=$(env -i HOME="$work" HTTPS_PROXY=http://127.0.0.1:1 NO_PROXY="$entry" "$@" 2>&1) || true
  case $error in
    *proxyconnect* | *127.0.0.1:1* | *'over proxy'* | *'via 127.0.0.1'*) echo proxy ;;
    *0.0.0.0* | *api.localhost*) echo direct ;;
    *) echo "$error" ;;
  esac
}
routes=
for entry in 0.0.0.0:2 .api.localhost; do
  host=${entry#.}
  url=https://${host%:2}:2
  curl=$(find_route env/bin/curl -sS "$url")
  kubectl=$(find_route env/bin/kubectl -v9 --server "$url" --token unused get --raw /version)
  echo "$entry curl=$curl kubectl=$kubectl"
  routes+="$curl/$kubectl "
done
[ "$routes" = 'proxy/direct direct/proxy ' ]
