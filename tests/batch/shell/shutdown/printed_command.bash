start_server() {
  rm -f log
  piecework server --listen 127.0.0.1:0 >log 2>&1 &
  eventually 'grep ready: log'
}
start_server
piecework apply -f db.yaml
piecework submit --name sweep --image busybox --here --cpus 0 --array 1-2 -j1 -- \
  sh -c 'echo {} >>runs; until [ {} = 1 -o -e go ]; do sleep 0.1; done; echo result {}'
eventually 'read_events | grep start && grep 2 runs'
kill -INT $!
wait $!
grep 'still runs 2 Pods (default/db-0, default/sweep-' log
exits 0 piecework server --stop
grep 'still runs 2 Pods (default/db-0, default/sweep-' err
exits 1 grep 'no work' <<<"$(cat err)"
read_events | equals start

grep -o 'piecework server --shutdown[^`]*' log >suggestion
KUBECONFIG=/another/cluster PIECEWORK_DATA_DIR=another bash suggestion
read_events | equals 'start stop'
has_ended_everything
exits 0 piecework server --stop
exits 1 grep 'still runs' <<<"$(cat err)"

# The interrupted item runs again, although the Job has no retries.
touch go
start_server
piecework wait sweep
piecework results sweep | xargs | equals 'result 1 result 2'
xargs <runs | equals '1 2 2'
eventually 'read_events | grep -x "start stop start"'

bash suggestion
wait $!
read_events | equals 'start stop start stop'
has_ended_everything
