# The steps of exhaustion.rs. About 200 MiB are free, and most tests set a budget of 50 MiB.

# Alice's work

store_results() {
  mkdir project
  head -c 200000 /dev/urandom >project/data
  piecework submit --name old --image busybox --upload project --collect copy -- \
    sh -c 'cp data copy; cat data'
  piecework wait old
}

# Runs a container until check_work lets it write its result.
start_job() {
  mkdir gate
  piecework submit --name running --image busybox --mount ./gate:/gate -- sh -c '
    echo started >>/gate/starts
    until [ -e /gate/open ]; do sleep 0.1; done
    echo finished >/tmp/result && cat /tmp/result'
  eventually "[ -e gate/starts ]"
}

# A new Job starts, the running one finishes, and the old results are whole.
check_work() {
  piecework run --attach --image busybox --upload project -- cat data | cmp - project/data
  touch gate/open
  piecework wait running
  piecework results running | equals finished
  equals started <gate/starts
  piecework results old | cmp - project/data
  piecework results old --dir results
  cmp "$(find results -name copy)" project/data
}

# The results fit the budget, but not together with the Pods' logs.
print_more_than_the_logs_can_keep() {
  for job in a b c d e f; do
    piecework run --attach --name "$job" --image busybox -- head -c 9000000 /dev/zero >printed
    head -c 9000000 /dev/zero | cmp - printed
  done
  eventually 'kubectl get events | grep LogsRemoved'
  piecework results a | cmp - printed
}

# Runs a container that holds 40 MiB until the gate opens.
hold_storage() {
  mkdir gate
  piecework submit --name holder --image busybox --mount ./gate:/gate -- sh -c '
    head -c 40m /dev/zero >/tmp/held && touch /gate/started
    until [ -e /gate/open ]; do sleep 0.1; done'
  eventually "[ -e gate/started ]"
}

check_interruption() {
  eventually "kubectl get pods -o json | grep 'did not cause: data outside piecework'"
  eventually "piecework why holder | tee why | grep -i 'disk'"
  cat why >&2
}

# Bob's attempts

# preallocate OPTIONS...: the item runs once.
preallocate() {
  piecework submit --name greedy --image busybox "$@"
  exits 1 piecework wait greedy
  piecework get pods -o name | wc -l | equals 1
  eventually "piecework history greedy | grep 'Attempts: *1 (1 failed)'"
}

# shellcheck disable=SC2016
WRITE='i=0; while dd if=/dev/zero of="part-$((i += 1))" bs=1M count=1; do sleep 0.05; done'

# fails_once JOB TEXT: the Job has failed after one attempt, and `why` says TEXT.
fails_once() {
  exits 1 piecework wait "$1"
  piecework why "$1" | tee why
  grep -q "$2" why
  kubectl get job "$1" -o 'jsonpath={.status.failed}' | equals 1
}

# create_job SCRIPT VOLUME: creates the Job `greedy`, which runs SCRIPT in the volume.
create_job() {
  kubectl create -f - <<END
apiVersion: batch/v1
kind: Job
metadata: {name: greedy}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 300
      volumes: [{name: data, $2}]
      containers:
      - name: main
        image: busybox
        command: [sh, -c, '$1']
        workingDir: /data
        volumeMounts: [{name: data, mountPath: /data}]
        resources: {limits: {memory: 64Mi}}
END
}

write_to_claim() {
  kubectl create -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: tiny}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
END
  create_job "$1" 'persistentVolumeClaim: {claimName: tiny}'
  fails_once greedy 'budget.*kubectl delete job/JOB pvc/CLAIM'
}

fill_claim() { write_to_claim "$WRITE"; }

# No measurement is fast enough for this. It leaves a fifth of the free space.
allocate_disk_at_once() {
  # shellcheck disable=SC2016
  write_to_claim 'fallocate -l $(($(stat -f -c "%a * %S" .) / 5 * 4)) file; sleep 900'
  # The node stops the Pod first, and the server learns of the claim's size a moment later.
  eventually 'kubectl run probe --image busybox --dry-run=server 2>&1 | tee refusal || true
    grep pvc/CLAIM refusal'
  piecework submit --name waiting --host -- true
  eventually "piecework why waiting | tee why | grep pvc/CLAIM"
}

use_all_inodes() {
  # shellcheck disable=SC2016
  write_to_claim 'i=0; while touch $(seq $i $((i + 200))); do i=$((i + 200)); sleep 0.05; done'
}

fill_container() {
  piecework submit --name greedy --image busybox -- sh -c "$WRITE"
  fails_once greedy budget
}

fill_working_directory() {
  mkdir empty
  touch empty/file
  piecework submit --name greedy --host --upload empty -- sh -c "$WRITE"
  fails_once greedy budget
}

unpack_large_image() {
  mkdir image
  head -c 250M /dev/zero >zeros
  tar -cf layer zeros
  gzip -1 <layer >image/layer
  printf '{"rootfs": {"diff_ids": ["sha256:%s"]}}' "$(sha256sum layer | cut -c -64)" >image/config
  rm zeros layer
  echo '[{"Config": "config", "RepoTags": ["large:1"], "Layers": ["layer"]}]' >image/manifest.json
  piecework image import image
  piecework submit --name greedy --image large:1 -- true
  eventually 'piecework why greedy | tee why | grep budget'
}

upload_too_much() {
  mkdir large
  head -c 80M /dev/urandom >large/file
  exits 2 piecework submit --name greedy --host --upload large -- true
  grep -q budget err
  rm -r large
}

print_too_much() {
  piecework submit --name greedy --host --array 1-100 -j 1 -- head -c 8M /dev/urandom
  eventually 'piecework why greedy | tee why | grep "exceeded quota.*budget"'
  # The Job waits without a Pod, and has lost nothing.
  eventually 'kubectl get job greedy -o "jsonpath={.status.active}" | { ! grep .; }'
  kubectl get job greedy -o 'jsonpath={.status.failedIndexes}' | equals ''
}

# print_beyond_the_budget BYTES ITEMS PARALLELISM
print_beyond_the_budget() {
  head -c "$1" /dev/urandom >blob
  # The pause lets the node measure items that have printed and still run.
  piecework run --attach --host -j "$3" --array "1-$2" --shell -- 'cat blob; sleep 0.2' |
    cksum >printed
  for _ in $(seq "$2"); do cat blob; done | cksum | cmp - printed
  kubectl get pods -o json | { ! grep Evicted; }
  # The logs of its finished Pods leave room for more.
  piecework run --attach --host -- echo again | equals again
}

read_only_once_the_budget_is_full() {
  head -c 4M /dev/urandom >blob
  # The pause lets the server measure between items.
  script='cat blob; sleep 0.2'
  piecework run --attach --host -j 1 --array 1-40 --batch 40 --shell -- "$script" | {
    eventually 'kubectl get events | grep "FailedCreate.*budget"' </dev/null >&2
    cksum >printed
  }
  for _ in $(seq 40); do cat blob; done | cksum | cmp - printed
}

# shellcheck disable=SC2016
reclaim_earlier_output() {
  head -c 10M /dev/urandom >blob
  piecework submit --name unread --host -- cat blob
  piecework wait unread
  for job in a b c d; do
    piecework run --attach --name "$job" --host -- cat blob | cmp - blob
  done
  eventually 'for job in a b c d; do piecework results $job 2>&1 >/dev/null || true; done |
    grep "to make room"'
  piecework results unread | cmp - blob
}

# shellcheck disable=SC2016
print_one_large_output() {
  head -c 10M /dev/urandom >blob
  script='for _ in $(seq 12); do cat blob; sleep 0.2; done'
  piecework run --attach --host --shell -- "$script" | cksum >printed
  sh -c "$script" | cksum | cmp - printed
  piecework submit --name greedy --host -- yes
  fails_once greedy budget
}

project_large_config_map() {
  head -c 1000000 /dev/zero | tr '\0' x >key
  kubectl create configmap large --from-file key
  create_job true "configMap: {name: large, items: [$(seq -f '{key: key, path: p%g}' -s , 100)]}"
  eventually 'piecework why greedy | tee why | grep -i memory'
}

collect_most_of_budget() {
  mkdir project
  touch project/file
  piecework run --attach --host --upload project --collect large -- \
    sh -c 'head -c 20M /dev/urandom >large; cksum <large' >checksum
  cksum <project/large | cmp - checksum
}

# shellcheck disable=SC2016
reuse_caches() {
  for mode in --host --image=busybox; do
    for count in 1 2; do
      piecework run --attach "$mode" -- sh -c 'cd "$PIECEWORK_CACHE"; echo >>runs; wc -l <runs' |
        equals "$count"
    done
  done
}

# shellcheck disable=SC2016
fill_caches() {
  for mode in --host --image=busybox; do
    piecework submit --name greedy "$mode" -- \
      sh -c 'head -c 40000000 /dev/zero >"$PIECEWORK_CACHE/large"; sleep 900'
    fails_once greedy budget
    delete_jobs
    piecework run --attach "$mode" -- sh -c 'ls "$PIECEWORK_CACHE"' | equals ''
  done
}

# What the messages tell Bob to delete

delete_jobs() {
  kubectl delete jobs --all --cascade=foreground
  piecework history --purge
}

delete_claim() { kubectl delete job/greedy pvc/tiny; }

delete_claim_and_continue() {
  delete_claim
  piecework wait waiting
}

delete_image() {
  delete_jobs
  piecework image rm large:1
}

check_recovery() {
  piecework run --attach --image busybox -- echo again | equals again
}
