# The steps of scripts/virtual-machine that run inside the virtual machine.
# usage: bash scripts/lib/guest.bash FUNCTION [ARGUMENT...]
set -euo pipefail
[ "$EUID" != 0 ] || export KUBECONFIG=/var/lib/piecework/kubeconfig
reboot_cases=(shutdown-success machine-shutdown init-after-reboot)

retry() {
  local deadline=$((SECONDS + 300))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $deadline ] || { echo "timed out: $*"; return 1; }
    sleep 2
  done
}

expect() { # expect DESCRIPTION EXPECTED ACTUAL
  [ "$2" = "$3" ] || { echo "FAILED $1: expected '$2', got '$3'"; return 1; }
  echo "ok $1: $3"
}

node_is_ready() { piecework get nodes | grep -w Ready; }
volume_file() { find /var/lib/piecework/{volumes,node} -type f -name "$1" | grep .; }
# Each container of the reboot cases starts sleeping once it is ready for SIGTERM.
all_cases_sleep() { [ "$(pgrep -cf '^sleep (1|3600)$')" = 4 ]; }

run_test_module() {
  cd crates/node/runtime
  CARGO_MANIFEST_DIR=$PWD "$OLDPWD/target/debug/test-containers" "$1::"
}

install_server() {
  install target/debug/piecework /usr/local/bin/
  cp deploy/systemd/piecework-server.service /etc/systemd/system/
  systemctl enable --now piecework-server
  retry node_is_ready || { show_state; return 1; }
  piecework image import busybox
}

# The NFS server starts at boot, and must not be restarted. After a restart, nfsdcld of nfs-utils
# 2.8.3 can log a broken pipe without end. Without nfsdcld, a client's first mount takes over 30 s.
add_nfs_export() { # add_nfs_export EXPORT
  systemctl start nfs-server
  echo "$1" >> /etc/exports
  exportfs -r
}

check_service() {
  grep -x -- -999 "/proc/$(systemctl show --value -p MainPID piecework-server)/oom_score_adj"
  piecework apply -f - <<'JOB'
apiVersion: batch/v1
kind: Job
metadata: {name: limited}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: c
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [sh, -c, "test $(cat /sys/fs/cgroup/memory.max) = 67108864"]
        resources: {limits: {memory: 64Mi}}
JOB
  piecework wait --for=condition=Complete job/limited --timeout=120s
  # The parent cgroup of all Pods has a PID limit.
  grep -E '^[0-9]+$' /sys/fs/cgroup/piecework/*/pids.max
}

start_reboot_cases() {
  for name in "${reboot_cases[@]}"; do piecework apply -f "tests/cases/$name.yaml"; done
  retry all_cases_sleep
  # Restarting only the service must not signal any container.
  systemctl restart piecework-server
  retry node_is_ready
  retry piecework logs job/init-after-reboot -c main
  expect "trace after a restart of the service" began "$(cat "$(volume_file trace)")"
}

check_reboot_cases() {
  retry node_is_ready
  for name in "${reboot_cases[@]}"; do
    piecework wait --for=condition=Complete "job/$name" --timeout=300s
    expect "$name succeeded/failed" 1/ \
      "$(piecework get job "$name" -o 'jsonpath={.status.succeeded}/{.status.failed}')"
  done
  expect "work done once" first-time "$(cat "$(volume_file sent)")"
  expect "termination order" "began pre-stop main-saved sidecar-ended" \
    "$(head -n 4 "$(volume_file trace)" | xargs)"
  local pods
  pods=$(piecework get pods -l job-name=machine-shutdown -o json)
  grep '"exitCode": 75' <<< "$pods"
  grep '"reason": "TerminationByKubelet"' <<< "$pods"
  expect "init container reran" prepared "$(piecework logs job/init-after-reboot -c main)"
  # The server exited cleanly, before TimeoutStopSec.
  journalctl -b -1 -u piecework-server | sed -n '/the node is shutting down/,$p' |
    grep 'Deactivated successfully'
}

show_state() {
  journalctl -u piecework-server --no-pager -n 60
  piecework get pods || true
}

source scripts/lib/guest-docker.bash
source scripts/lib/guest-nfs.bash
source scripts/lib/guest-personal.bash
source scripts/lib/guest-rootless.bash
source scripts/lib/guest-team.bash
source scripts/lib/guest-volumes.bash
"$@"
