sweep() { piecework submit --name a --resume --host --each n="$1" --shell -- 'echo $WORD{n}'; }
export WORD=first
sweep 1,2
piecework submit --name b --host -- printenv WORD
piecework submit --name failed --host -- false
piecework submit --name kept --ttl-after-success 1h --host -- true
piecework submit --dry-run --name manifest --host -- true > job.yaml
piecework submit job.yaml
piecework wait a b kept manifest
exits 1 piecework wait failed

for number in $(seq 20); do piecework submit --name "later-$number" --host -- true; done > names
piecework wait $(cat names)
list() { piecework get "$1" -o name | cut -d/ -f2 | grep -v '^later-' | sed 's/-.*//' | xargs; }
export -f list
eventually '[ "$(list jobs), $(list pods)" = "failed kept manifest, failed kept manifest" ]'
eventually '! compgen -G "../data/node/logs/default_[ab]-*"'
compgen -G '../data/node/logs/default_kept-*'
piecework get jobs -o name | grep -c /later- | equals 20
exits 1 piecework wait jobs --all

piecework wait a b
piecework why a | grep 'job/a is complete'
piecework results a | xargs | equals 'first1 first2'
piecework logs b | equals first
piecework history b | grep Complete
piecework cancel b | grep 'has already finished'
piecework submit --name after --after a --host -- true
piecework wait after
WORD=second piecework rerun b | equals second
sweep 1,2,3
piecework wait a
piecework results a | xargs | equals 'first1 first2 first3'
piecework get job/a-rerun-1 -o json | grep '"completions": 1'
