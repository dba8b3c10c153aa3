trap 'kill $(jobs -p) || true; wait' EXIT
start_server() {
    piecework server --listen 127.0.0.1:0 --allow-host-processes &> server.log &
    server=$!
    eventually 'piecework get nodes | grep -w Ready'
}
start_server
mkfifo input; exec 3<> input; echo first >&3
piecework run --attach --name a --host -i -- sh -c 'cat > part; touch ended' < input &
client=$!
eventually grep first part
kill -KILL $server
exits 137 wait $server
kill -KILL $client || true
start_server
exits 1 timeout 60 piecework wait a
exits 1 piecework results a
[ ! -e ended ]
timeout 60 piecework delete job a --cascade=foreground
