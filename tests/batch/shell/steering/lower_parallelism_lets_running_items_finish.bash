start $JOB --array 0-5 -j 3
eventually '[ $(wc -l < started) = 3 ]'
set -- $(sort -n started)
piecework update $JOB -j 1
if [[ $MODE = *batch* ]]; then
    eventually "piecework get pods -l job-name=$JOB -o json |
        grep -c '\"piecework.dev/batch-drain' | grep -x 3"
fi
touch go.$1 go.$2
eventually "piecework why $JOB | grep '2 of 6 succeeded, 1 active'"
started $*
piecework update $JOB -j 6
eventually '[ $(wc -l < started) -gt 3 ]'
touch go.{0..5}
piecework wait $JOB
started 0 1 2 3 4 5
[ ! -e stopped ]
exits 2 piecework update $JOB -j 2
grep 'already finished' err
