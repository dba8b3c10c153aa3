#!/usr/bin/env bash
# kubectl 1.34.3: when the proxy is down, the error says that the API server refused the connection,
# although it was never contacted. The proxy is not mentioned. piecework names it and its variable.
#
# Output seen:
#   The connection to the server api.test was refused - did you specify the right host or port?
#
# Requires micromamba.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -q -y -p "$work/env" --override-channels -c conda-forge \
  kubernetes-client=1.34.3 >/dev/null

error=$(env -i HOME="$work" HTTPS_PROXY=http://127.0.0.1:1 \
  env/bin/kubectl --server https://api.test --token unused get --raw /version 2>&1) || true
echo "$error"
[[ $error = *'server api.test was refused'* && $error != *proxy* && $error != *127.0.0.1* ]]
