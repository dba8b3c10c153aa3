trap 'kill $(jobs -p) || true' EXIT
start_agent() { piecework agent --temporary "$@" & agent=$!; }
allow 2
for batch in off 6; do
    piecework submit --name a$batch --host --shared-dir --array 1-4 -j1 --batch $batch \
        -- ./fit.sh {}
done
start_agent
await_items 2
# An item exits before its runner is signalled, and the runner before the agent.
for item in $(ls ~/waiting); do
    runner=$(ps -o ppid= $item)
    kill -STOP $runner
    kill $item
    eventually "ps -o stat= $item | grep Z"
    kill $runner
    kill -CONT $runner
    eventually "! ps $runner"
done
kill -HUP $agent
wait $agent
eventually 'nodes=$(piecework get nodes -o name) && [ -z "$nodes" ]'

allow 4
rm ~/waiting/*
mkdir gone
(cd gone; piecework submit --name b --host --shared-dir -j1 -- true)
rmdir gone
start_agent
for item in {1..4}; do ./fit.sh $item; done > expected
for batch in off 6; do
    piecework wait a$batch
    piecework results a$batch | cmp expected -
done
rm -r out
exits 1 piecework wait b
piecework why b | grep "working directory $PWD/gone"

# systemd ends a session with SIGTERM and then SIGHUP.
piecework submit --name c --host --shared-dir -- bash -c '
    [ ! -e term ] || exec echo again
    trap "touch term" TERM; trap "exit 0" HUP
    echo $PPID > runner; while :; do sleep 0.05; done'
eventually 'test -s runner'
kill $(cat runner)
eventually 'test -e term'
kill -HUP $(cat runner)
piecework wait c
piecework results c | equals again

piecework submit --name d --host --shared-dir -- ./fit.sh 5
await_items 1
# The server reaches the agent, whose certificate has only its name.
eventually "piecework logs d | grep 'item 5'"
kill -KILL $agent
eventually '! ps $(ls ~/waiting)'
# The server's teardown would wait until the node is removed.
piecework delete job d
piecework delete pods --all --force
piecework agent --temporary --idle-timeout 1s
ls ~/data | { ! grep run-; }
