# The steps of runaway.rs and of `scripts/virtual-machine team`. The node has 1 GiB of allocatable
# memory and 1,000 PIDs. Every runaway is bounded, in case the node does not stop it.
# shellcheck disable=SC2016

# Members can run containers only from Linux 6.3.
has_containers() { printf '%s\n' 6.3 "$(uname -r)" | sort --version-sort --check=quiet; }
if has_containers; then WHERE=--image=busybox; else WHERE=--host; fi

# hold SIZE: prints a command that keeps this much memory in one process.
hold() { echo "dd if=/dev/zero bs=$1 count=1 2>/dev/null | sleep 900"; }

# Alice's work

# The running Job has the node's largest process, which the kernel would kill first.
start_work() {
  piecework submit --name old --host -- seq 100000
  piecework wait old
  piecework submit --name running --host --cpus 0 --memory 256Mi -- sh -c '
    dd if=/dev/zero bs=220M count=1 2>/dev/null | {
      dd bs=1 count=1 >/dev/null 2>&1
      echo started >>starts
      until [ -e open ]; do sleep 0.2; done
      wc -c
    }'
  eventually '[ -e starts ]'
}

run_new_job() { piecework run --attach "$WHERE" -- echo new | equals new; }

claim_spare_memory() {
  piecework run --attach --host --memory 500Mi -- dd if=/dev/zero of=/dev/null bs=450M count=1
}

finish_work() {
  touch open
  piecework wait running
  piecework results running | equals $((220 * 1024 * 1024 - 1))
  equals started <starts
  piecework results old | cmp - <(seq 100000)
}

# Bob's runaways

list_rows() {
  printf '%s\n' one_large_process many_small_processes many_pods fork_in_many_pods
  if has_containers; then echo fill_tmpfs; fi
}

# fails_once JOB PATTERN: the Job has failed after one attempt, and `why` matches PATTERN.
fails_once() {
  exits 1 piecework wait "$1"
  piecework why "$1" | tee why
  grep -qE -- "$2" why
  piecework get job "$1" -o 'jsonpath={.status.failed}' | equals 1
}

# stops_some JOB PATTERN: an item of the Job has failed, and `why` matches PATTERN.
stops_some() {
  eventually "piecework why $1 | tee why | grep -E -- '$2'"
  piecework delete job "$1" --cascade=foreground
}

one_large_process() {
  piecework submit --name large "$WHERE" -- sh -c "$(hold 1500M)"
  fails_once large 'to spare.*--memory'
}

many_small_processes() {
  piecework submit --name small --host -- sh -c "for i in \$(seq 40); do $(hold 30M) & done; wait"
  fails_once small 'to spare.*--memory'
}

many_pods() {
  piecework submit --name pods --host --array 1-3 -j 3 --cpus 0 -- sh -c "$(hold 400M)"
  stops_some pods 'to spare.*--memory'
}

fill_tmpfs() {
  piecework apply -f - <<END
apiVersion: batch/v1
kind: Job
metadata: {name: tmpfs}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      volumes: [{name: data, emptyDir: {medium: Memory}}]
      containers:
      - name: main
        image: busybox
        imagePullPolicy: Never
        command: [sh, -c, 'dd if=/dev/zero of=/data/file bs=1M count=1500; sleep 900']
        volumeMounts: [{name: data, mountPath: /data}]
END
  fails_once tmpfs 'OOMKilled|to spare'
}

# Unlike other shells, Bash keeps trying if it cannot fork.
fork_in_many_pods() {
  piecework submit --name forks --host --array 1-2 -j 2 --cpus 0 -- \
    bash -c 'for i in $(seq 200); do sleep 900 & done; wait'
  stops_some forks 'processes and threads'
}

take_spare_memory() {
  piecework submit --name spare --host --cpus 0 -- \
    sh -c 'dd if=/dev/zero bs=600M count=1 2>/dev/null | { head -c 1 >taken; sleep 900; }'
  eventually '[ -s taken ]'
}

check_eviction() { fails_once spare 'but requested .*--memory'; }
