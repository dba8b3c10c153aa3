step='touch started.{}; until [ -e go.{} ]; do sleep 0.1; done; echo {}'
piecework run --attach --name a --host -k -j1 --array 1-3 --shell -- "$step" > printed 2> notes &
for item in 1 2; do
    eventually "[ -e started.$item ]"
    kill -KILL $(server_pid)
    touch go.$item
done
eventually '[ -e started.3 ]'
eventually "grep -c 'has been restarted' notes | grep -x 2"

piecework server --stop
eventually "grep 'personal server is stopped.*server --start' notes"
has_ended $(server_pid)
piecework server --start
touch go.3
wait $!
xargs < printed | equals '1 2 3'

piecework submit --name b --host -j1 --array 4-5 --shell -- "$step"
piecework wait a b > outcomes &
eventually 'grep "a completed" outcomes && [ -e started.4 ]'
kill -KILL $(server_pid)
touch go.4 go.5
wait $!
