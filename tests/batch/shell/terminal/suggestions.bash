# shellcheck shell=bash
# No default leads to these Jobs, so a suggestion that omits or misquotes an option fails.
there=(--data-dir "$HOME/other data" -n lab)
trap 'piecework server --shutdown "${there[@]:0:2}"' EXIT
pw() { piecework "$1" "${there[@]}" "${@:2}"; }
# suggested VERB: prints the first such command in the output that `exits` has kept.
suggested() { cat out err | grep -m 1 -oP "piecework $1 [^\`]*?(?=( --dir DIR)?(\`|$))"; }

exits 1 pw run --name a --host --array 1-2 --shell -- '[ {} = 1 ] || cat fix*'
logs=$(suggested logs) rerun=$(suggested rerun)
exits 0 eval "$logs"
grep 'fix.*: No such file' out err
for reader in wait results; do
  exits 1 pw $reader a
  eval "$(suggested why)" | grep 'index 2'
done
suggested rerun | equals "$rerun"
echo fixed > fix
exits 0 eval "$rerun"
eval "$(suggested results)" | equals fixed

# A rerun gets more of whatever has run out.
exits 1 pw run --name b --host --timeout 1s -- sleep infinity
eval "$(suggested rerun) --dry-run" | grep -i 'timeout.*: .\?2s\|deadlineSeconds: 2'
exits 1 pw run --name c --host --run-deadline 1s -- sleep infinity
eval "$(suggested rerun) --dry-run" | grep 'run-deadline: .\?2s'

exits 2 pw submit --host -- true
eval "$(grep -oP 'to create it: \K.*' err)"
pw submit --name d --host --cpus 0 --shell -- 'until [ -e go ]; do sleep 0.1; done'
pw submit --name e --host --cpus 0 --after d -- true
eventually "piecework why ${there[*]@Q} e | grep 'piecework why d'"
exits 0 pw why e
eval "$(suggested why)" | grep '^job/d is'

# A Job that has not finished is waited for or cancelled, never deleted.
exits 2 pw submit --name e --host -- true
eval "$(suggested cancel)" | equals 'job/e cancelled'
exits 2 pw submit --name d --host -- true
touch go
eval "$(suggested wait)" | equals 'job/d completed'
exits 1 pw wait e

exits 0 pw submit --name f --host --cpus 0 --after e -- true
exits 0 eval "$(suggested rerun)"
pw wait e

pw delete job/d
exits 2 pw describe d
eval "$(suggested history)" | grep 'Status: *Complete'

pw submit --name g --schedule @yearly --host -- echo ran
exits 2 pw logs cronjob/g
eval "$(suggested trigger)"
eventually "piecework logs ${there[*]@Q} cronjob/g | grep ran"
pw suspend cronjob/g
exits 0 pw submit --name g --schedule @yearly --host -- echo ran
eval "$(suggested resume)"
pw get cronjob/g -o 'jsonpath={.spec.suspend}' | equals false
