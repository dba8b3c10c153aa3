has_secrets() { piecework get secrets -o name | grep "/$1-env-"; }
export -f has_secrets
export TOKEN=first-secret
submit() { piecework submit --name a --resume --image busybox --here -e TOKEN "$@" -- sh s.sh; }
echo "echo \"\$TOKEN\" | md5sum; $gate" > s.sh

{ submit --dry-run && submit --dry-run -o json; } > public
submit
eventually '[ -e started ]'
has_secrets a
touch go
piecework wait a
piecework results a | equals "$(echo first-secret | md5sum)"
eventually '! has_secrets a'
{ piecework get jobs,pods,secrets -o json && piecework history a -o json; } >> public
exits 1 grep -e first-secret -e "$(printf first-secret | base64)" public

# A rerun and a resume take the variable from their caller.
exits 2 env -u TOKEN piecework rerun a
grep 'takes $TOKEN from its caller' err
exits 0 submit
TOKEN=second exits 2 submit
grep -e '--env TOKEN has changed' err
TOKEN=second piecework rerun a | equals "$(echo second | md5sum)"

piecework get job/a -o yaml | grep -Ev '(uid|job-name|selector|matchLabels):' > exported.yaml
exits 2 piecework submit --set job/a:metadata.name=copy exported.yaml
grep 'a manifest cannot take TOKEN from your shell' err

# The shell's variables last until the notice has ended, and as long as a schedule exists.
piecework submit --name daily --schedule @yearly --host -- printenv TOKEN
piecework wait "$(piecework trigger daily)"
rm go started
piecework submit --name b --host --on-failure "$gate; printenv TOKEN > told" -- false
eventually '[ -e started ]'
has_secrets b
touch go
eventually '! has_secrets b'
equals first-secret < told
has_secrets daily
