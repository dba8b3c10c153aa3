piecework submit --name a --host -- sh -c 'echo kept; test -e repaired'
eventually 'has_ended $(server_pid)'
exits 1 piecework wait a
piecework logs a 2> notes | equals kept
exits 1 grep warning notes
has_ended $(server_pid)

idle() { kill $(server_pid); eventually 'has_ended $(server_pid)'; grep Idle ../data/server.json; }
piecework get job a | grep Failed
idle
exits 1 piecework rerun a
idle
touch repaired
piecework rerun a --detach | equals a-rerun-2
piecework wait a
idle
piecework submit --name b --after a --host -- true
piecework wait b
idle
piecework submit --dry-run --name b --host -- true >b.yaml
exits 2 piecework submit b.yaml --data-dir ../data
idle
grep -o 'piecework delete job/b[^`]*' err > suggestion
bash suggestion
piecework submit --name b --host -- true
piecework wait b

# The name now means a run, so the server's Job stays, whether or not the server is up.
piecework run --name b --host -- true
exits 2 piecework delete job/b
idle
exits 2 piecework delete job/b
piecework delete job/b $(grep -o -e '--kubeconfig .*' err)

piecework server --stop
exits 2 piecework get jobs
grep 'stopped.*server --start' err
exits 0 piecework results a
exits 1 grep warning <<< "$(cat err)"
