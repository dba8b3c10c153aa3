admin() { kubectl --kubeconfig ~/super-admin.conf "$@"; }
admin create clusterrolebinding user --clusterrole=cluster-admin --user=user \
  --serviceaccount=default:default
export KUBECONFIG=~/user.conf
eventually kubectl get jobs

# A plugin runs once, and leaves the input alone.
: >~/pki/issued
seq 2 | while read -r number; do
  LIFETIME=3600 piecework get jobs >&2
  echo "$number"
done | xargs | equals '1 2'
grep -c '"interactive":false' ~/pki/issued | equals 2

# A certificate is renewed when the plugin says, or else after a 401.
for claim in '' tomorrow; do
  : >~/pki/issued
  CLAIMED_EXPIRY=$claim piecework controllers --kubeconfig ~/user.conf 2>log &
  trap 'kill $!' EXIT
  eventually test -s ~/pki/issued
  # This pause outlasts the first certificate.
  sleep 6
  admin create job "late$claim" --image busybox --dry-run=client -o json |
    admin patch --local -f - -o json -p '{"spec": {"managedBy": "piecework.dev/job-controller"}}' |
    admin create -f -
  admin wait "job/late$claim" --for 'jsonpath={.status.active}=1' --timeout=60s
  trap - EXIT
  kill $!
  wait $!
  exits 1 grep -i unauthorized log
done

# as CODE USER: lists the Jobs as the user that this YAML describes.
server=$(admin config view -o jsonpath='{..server}')
as() {
  cat >config <<END
{current-context: c, contexts: [{name: c, context: {cluster: c, user: u}}],
 clusters: [{name: c, cluster: {server: "$server", certificate-authority: ../pki/${CA:-ca}.crt}}],
 users: [{name: u, user: {$2}}]}
END
  exits "$1" piecework get jobs --kubeconfig config
}
plugin() { echo "exec: {apiVersion: client.authentication.k8s.io/v1beta1, $1}"; }

printf '%s\n' "$(admin create token default)" >token
as 0 'tokenFile: token'
as 0 "token: \"$(cat token)\\n\""
CA=apiserver as 0 'tokenFile: token'
CA=front-proxy-ca as 2 'tokenFile: token'
grep 'invalid peer certificate' err
as 2 'tokenFile: none'
grep 'cannot read the token file .*none' err

# The first token is rejected. The second is kept, although it has no expiry.
cat >tokens <<'END'
echo >>runs
[ "$(wc -l <runs)" = 1 ] && token=revoked || token=$(cat "$FILE")
echo "{\"status\": {\"token\": \"$token\"}}"
END
as 0 "$(plugin 'command: sh, args: [tokens], env: [{name: FILE, value: token}]')"
wc -l <runs | equals 2

as 2 "$(plugin 'command: sh, args: [-c, "echo log in again >&2; exit 255"]')"
grep -c 'log in again' err | equals 1
grep 'the credential plugin sh failed with exit code 255' err
as 2 "$(plugin 'command: absent, installHint: ask the help desk')"
grep 'the credential plugin absent was not found; ask the help desk' err
as 2 "$(plugin 'command: echo, args: [hunter2]')"
grep 'the credential plugin echo gave no usable credentials' err
exits 1 grep hunter2 <<<"$(cat err)"
as 2 "$(plugin 'command: "true", interactiveMode: Always')"
grep 'standard input is not a terminal' err

# Before OpenSSL 3.2, these certificates have version 1. The keys begin with their parameters.
for curve in prime256v1 secp521r1; do
  openssl ecparam -genkey -name $curve -out $curve.key
  openssl req -new -key $curve.key -subj /CN=user |
    openssl x509 -req -CA ~/pki/ca.crt -CAkey ~/pki/ca.key -set_serial 1 -out $curve.crt
done
as 0 'client-certificate: prime256v1.crt, client-key: prime256v1.key'
as 2 'client-certificate: secp521r1.crt, client-key: prime256v1.key'
grep 'does not belong' err
as 2 'client-certificate: secp521r1.crt, client-key: secp521r1.key'
grep 'unsupported; get a certificate for .*P-256' err
