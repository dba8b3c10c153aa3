# shellcheck shell=sh
# Reaches the registries and the API server on $HOST through real HTTP and SOCKS proxies.
cd "$WORK" || exit
unset NO_PROXY no_proxy HTTP_PROXY http_proxy HTTPS_PROXY https_proxy
printf 'Listen 127.0.0.1\nPort 3128\nBasicAuth ann hunter2\nLogFile "proxy.log"\n' >proxy.conf
tinyproxy -d -c proxy.conf >/dev/null 2>&1 &
children=$!
microsocks -i 127.0.0.1 -u ann -P hunter2@ >/dev/null 2>&1 &
children="$children $!"
trap 'kill $children; wait' EXIT
for port in 3128 1080; do
  until ss -ltn | grep -q ":$port "; do sleep 0.05; done
done
http=http://ann:hunter2@127.0.0.1:3128
socks=socks5://ann:hunter2%40@127.0.0.1
down=http://ann:hunter2@127.0.0.1:1

pull() {
  env "$@" "$PIECEWORK" image pull --data-dir "$DATA" --hosts-dir certs.d "$HOST:$port/tool:1"
}
fails_with() {
  expected=$1
  shift
  # The trace would contain the password.
  if (set +x; "$@" >error 2>&1); then exit 1; fi
  cat error
  grep -qF "$expected" error
  if grep -qE 'hunter2|insecure-registry' error; then exit 1; fi
}
write_kubeconfig() {
  cp remote/kubeconfig proxied.yaml
  set -- "$1" "$(kubectl --kubeconfig proxied.yaml config view -o 'jsonpath={.clusters[0].name}')"
  kubectl --kubeconfig proxied.yaml config set "clusters.$2.proxy-url" "$1"
}

port=5000
pull http_proxy=$http HTTPS_PROXY=$down
fails_with '127.0.0.1:3128 from HTTP_PROXY' pull HTTP_PROXY=127.0.0.1:3128
port=5001
pull HTTPS_PROXY=$http
grep "CONNECT $HOST:5001" proxy.log
pull HTTPS_PROXY=$socks
pull ALL_PROXY=$down
pull HTTPS_PROXY=$down "NO_PROXY=$HOST:5001"
fails_with 'http://127.0.0.1:1 from https_proxy' pull https_proxy=$down "NO_PROXY=$HOST:5000"
fails_with 'socks5://127.0.0.1:1080 from HTTPS_PROXY' pull HTTPS_PROXY=socks5://a:hunter2@127.0.0.1
fails_with 'invalid proxy from HTTPS_PROXY' pull HTTPS_PROXY=ftp://ann:hunter2@127.0.0.1

HTTPS_PROXY=$http "$PIECEWORK" agent --server "https://$HOST:6444" --token-file "$TOKEN" \
  --node-name proxied --data-dir "$DATA" --hosts-dir "$WORK/certs.d" &
children="$! $children"
until kubectl --kubeconfig remote/kubeconfig get nodes | grep -w Ready; do sleep 0.1; done
grep "CONNECT $HOST:6444" proxy.log
for proxy in $http $socks; do
  write_kubeconfig "$proxy"
  echo attached | HTTPS_PROXY=$down NO_PROXY=a, "$PIECEWORK" run --attach -i \
    --kubeconfig proxied.yaml --image "$HOST:5001/cache/team/tool:1" -- cat | grep -x attached
done
"$PIECEWORK" delete jobs --all --cascade=foreground --kubeconfig proxied.yaml
write_kubeconfig $down
fails_with "http://127.0.0.1:1 from the kubeconfig's proxy-url" \
  env 'NO_PROXY=*' "$PIECEWORK" get jobs --kubeconfig proxied.yaml
