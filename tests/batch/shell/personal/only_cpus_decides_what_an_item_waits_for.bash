piecework submit --name alone --host --cpus all -- sh -c "$gate"
eventually '[ -e started ]'
piecework submit --name next --host --cpus all -- true
many=$(($(nproc) + 1))
exits 0 piecework submit --name queued --host --array 1-$many -j $many -- touch ran
grep "only $(nproc) of $many items.*--cpus 0" err
exits 0 piecework update queued -j $many
grep -e '--cpus 0' err
piecework submit --name single --host -j 1 -- touch ran

# None of these waits for the CPUs, or for the Jobs that are ahead in the queue.
meet='touch $0.$1; until [ $(ls $0.* | wc -l) = '$many' ]; do sleep 0.1; done'
piecework submit --name idle --host --array 1-$many -j $many --cpus 0 -- sh -c "$meet" idle {}
piecework submit --name beat --schedule @yearly --host -- true
piecework wait idle $(piecework trigger beat) --timeout 60s
piecework run --host --array 1-$many -j $many -- sh -c "$meet" local {}
test ! -e ran

piecework cancel single
exits 1 piecework wait single
has_state() {
    piecework history | grep "^$1 *$2 " && piecework history $1 | grep "^Status: *$2$" &&
        piecework why $1 -o json | grep "\"state\": \"$2\""
}
export -f has_state
for pair in 'alone Running' 'queued Waiting' 'single Cancelled'; do
    eventually "has_state $pair"
    piecework get jobs | grep "^${pair/ / *} "
done
piecework server --stop
has_state alone Running
has_state queued Waiting
piecework server --start

touch go
piecework wait next queued --timeout 60s
piecework delete cronjob beat
