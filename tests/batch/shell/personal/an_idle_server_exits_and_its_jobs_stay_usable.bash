mkdir ../.kube
echo '{"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}],
    "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:1"}}]}' > ../.kube/config
exits 2 piecework submit --image busybox -- true
test ! -e ../data/server.json
piecework submit --name a --host -- sh -c 'echo kept; test -e repaired'
eventually 'has_ended $(server_pid)'
exits 2 piecework get jobs
exits 1 grep Warning <<< "$(cat err)"
exits 2 piecework delete jobs --all
grep 'refusing.*has just exited' err

exits 1 piecework wait a
piecework logs a 2> notes | equals kept
exits 1 grep Warning notes
has_ended $(server_pid)
idle() { piecework server --stop; grep Idle ../data/server.json; }
piecework get job a | grep Failed
idle
touch repaired
piecework rerun a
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
idle
piecework delete job/b
piecework submit --name b --host -- true
piecework wait b
idle
rm ../.kube/config
piecework get jobs | grep '^b '
