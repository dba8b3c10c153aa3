trap 'kill $(jobs -p) || true; wait' EXIT
port=$(grep -oP 'https://127.0.0.1:\K\d+' ../data/kubeconfig)
python3 proxy.py $port > port &
eventually test -s port
sed "s/:$port/:$(cat port)/" ../data/kubeconfig > kubeconfig
piecework token create > token
unset PIECEWORK_DATA_DIR
export KUBECONFIG=$PWD/kubeconfig
kill_in_transfer() {
    eventually test -e stalled
    kill -KILL $1
    wait $1 || rm stall stalled
}
start_agent() {
    piecework agent --data-dir ../agent --server https://127.0.0.1:$(cat port) --port 0 \
        --token-file token --allow-host-processes &> agent.log &
    agent=$!
}
start_agent
eventually 'piecework get nodes | grep -w Ready'
mkdir source
head -c 40M /dev/urandom > source/input

submit='piecework submit --name a --host --upload source --collect copy -- cp input copy'
touch stall
$submit &
kill_in_transfer $!
piecework get jobs -o name | equals ''
eventually '! find ../data/content -name "*#*" | grep .'

touch stall
KUBECONFIG=../data/kubeconfig $submit
kill_in_transfer $agent
partial=$(find ../agent/node/uploads/incomplete -type f | grep .)
start_agent
timeout 60 piecework wait a
[ ! -e $partial ]

touch stall
piecework results a --dir saved &
kill_in_transfer $!
[ ! -e saved/copy ]
piecework results a --dir saved
cmp source/input saved/copy
[ "$(LC_ALL=C ls -A saved | xargs)" = '.piecework-files 0 copy' ]
timeout 60 piecework delete job a --cascade=foreground
