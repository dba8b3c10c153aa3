# Its name and its end make this the first command that is due.
echo '[ $1 != 2 ] || mv new.sh s.sh' > s.sh
echo 'echo new' > new.sh
piecework submit --name 0stale --host -j1 --array 1-3 -- sh s.sh {}
exits 2 piecework wait 0stale

sweep() { piecework submit --name a --resume --host --each n="$1" --shell -- 'echo $WORD{n}'; }
export WORD=first
sweep 1,2
piecework submit --name b --host -- printenv WORD
piecework submit --name failed --host -- false
piecework submit --name kept --ttl-after-success 1h --host -- true
piecework submit --dry-run --name manifest --host -- true > job.yaml
piecework submit job.yaml
piecework submit --name c --after b --host -- true
piecework submit --name d --host -- test -e repaired
exits 1 piecework wait d
touch repaired
piecework rerun d --failed
piecework wait a b c kept manifest
exits 1 piecework wait failed

for number in $(seq 20); do piecework submit --name "later-$number" --host -- true; done > names
piecework wait $(cat names)
list() { piecework get "$1" -o name | cut -d/ -f2 | grep -v '^later-' | sed -E 's/(-rerun)?-.*/\1/' | uniq | sort | xargs; }
export -f list
export left='0stale c d d-rerun failed kept manifest'
eventually '[ "$(list jobs), $(list pods)" = "$left, $left" ]'
eventually '! compgen -G "../data/node/logs/default_[ab]-*"'
compgen -G '../data/node/logs/default_kept-*'
piecework get jobs -o name | grep -c /later- | equals 20
piecework delete job failed
exits 2 piecework wait jobs --all
grep 'in job/0stale, 2 of 3 results may be stale' err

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
