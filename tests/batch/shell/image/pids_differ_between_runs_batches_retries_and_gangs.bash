# Each attempt records 21 PIDs, and waits until one attempt of each of the seven slots has done so.
cat > item <<'SCRIPT'
echo $$ >> pids
for _ in $(seq 20); do sh -c 'echo $$' >> pids; done
touch "started.$1.$$"
until [ "$(ls started.* | wc -l)" -ge 7 ]; do sleep 0.1; done
[ "$1" != retry ] || ! mkdir failed
SCRIPT
run='piecework run --timeout 60s --image busybox --here'
runs=()
$run --array 1-4 -j2 --batch 2 -- sh item batch & runs+=($!)
$run --array 1-2 -j2 --batch off --retries 1 -- sh item retry & runs+=($!)
$run --gang 2 -- sh item gang & runs+=($!)
piecework run --timeout 60s --host -- sh item host
for pid in "${runs[@]}"; do wait "$pid"; done
wc -l < pids | equals 210
sort pids | uniq -d | equals ''

# A manifest counts from 1, as on Kubernetes.
cat > job.yaml <<'MANIFEST'
apiVersion: batch/v1
kind: Job
metadata: {name: plain}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
      - {name: main, image: busybox, command: [sh, -c, 'true & echo child=$!']}
MANIFEST
exits 0 piecework run job.yaml
grep -w child=2 out
