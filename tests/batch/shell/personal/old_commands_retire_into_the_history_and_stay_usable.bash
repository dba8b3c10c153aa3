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
echo '[ $1 != 2 ] || mv new.sh s.sh' > s.sh
echo 'echo new' > new.sh
piecework submit --name stale --host -j1 --array 1-3 -- sh s.sh {}
exits 2 piecework wait stale

for number in $(seq 20); do piecework submit --name "later-$number" --host -- true; done > names
piecework wait $(cat names)
list() { piecework get "$1" -o name | cut -d/ -f2 | grep -v '^later-' | sed 's/-.*//' | uniq | xargs; }
export -f list
eventually '[ "$(list jobs), $(list pods)" = "failed kept manifest stale, failed kept manifest stale" ]'
eventually '! compgen -G "../data/node/logs/default_[ab]-*"'
compgen -G '../data/node/logs/default_kept-*'
piecework get jobs -o name | grep -c /later- | equals 20
piecework delete job failed
exits 2 piecework wait jobs --all
grep 'in job/stale, 2 of 3 results may be stale' err

piecework wait a b
piecework why a | grep 'job/a is complete'
piecework results a | xargs | equals 'first1 first2'
piecework logs b | equals first
piecework history b | grep Complete
piecework cancel b | grep 'has already finished'
piecework submit --name after --after a --host -- true
piecework wait after
WORD=second piecework rerun b | equals second
piecework rerun b --detach -- sleep 900
exits 2 piecework submit --name b --host -- true
grep 'job/b has not finished' err
piecework cancel b
sweep 1,2,3
piecework wait a
piecework results a | xargs | equals 'first1 first2 first3'
piecework get job/a-rerun-1 -o json | grep '"completions": 1'
