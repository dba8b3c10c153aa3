# No container that the cluster adds decides the output, index or retry of an item.
run() { timeout 100 piecework run --attach --image busybox --name "$name-$1" "${@:2}" < /dev/null; }
name=items${PIECEWORK_BUCKET:+-in-bucket}
label=job:spec.template.metadata.labels

run one -- echo hello | equals hello
run three -k --array 1-3 -- echo item {} | xargs | equals 'item 1 item 2 item 3'
piecework results "$name-three" -o csv | grep -cE '^([123]),.*item \1' | equals 3

exits 1 run failing --array 1-2 -- test {} = 1
kubectl get pods -l "job-name=$name-failing" -o name | wc -l | equals 2

# Kubernetes fails the Pod for its proxy. The result is still there, and records overrule the Job.
code=1
[ -z "${PIECEWORK_BUCKET-}" ] || code=0
exits $code run proxy-fails --set "${label}[proxy]=fails" --array 1 -- echo item {}
piecework results "$name-proxy-fails" > out || true
equals 'item 1' < out

: > open.err
run open --set "${label}[proxy]=stays" --array 1-2 -j 2 -- echo item {} > open.out 2> open.err &
eventually "grep 'a-proxy, which the cluster has added, keeps pod/' open.err"
eventually "(piecework results $name-open || true) | xargs | grep -x 'item 1 item 2'"
piecework why "$name-open" > why || true
cat why
grep 'a-proxy, which the cluster has added' why
grep 'Running items' why && exit 1
piecework cancel "$name-open"
exits $code wait $!
cat open.err
sort open.out | xargs | equals 'item 1 item 2'

run without --set "${label}[proxy]=none" -- true
kubectl get pods -l "job-name=$name-without" -o jsonpath='{..spec.containers[*].name}' | equals main
