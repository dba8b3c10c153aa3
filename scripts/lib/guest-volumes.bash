# The `volumes` scenario: NFS exports and huge pages. Sourced by guest.bash.

print_job() { # print_job NAME VOLUME_SOURCE SCRIPT [MOUNT_FIELDS [LIMITS]]
  cat <<JOB
apiVersion: batch/v1
kind: Job
metadata: {name: $1}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, $2}]
      containers:
      - name: main
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [sh, -exc, '$3']
        volumeMounts: [{name: data, mountPath: /data, ${4:-}}]
        resources: {limits: {${5:-}}}
JOB
}

start_job() { print_job "$@" | piecework apply -f -; }
complete_job() {
  start_job "$@"
  piecework wait "job/$1" --timeout=120s || { piecework why "$1"; return 1; }
}
has_event() { piecework get events | grep "$1"; }
has_no_mounts() { ! grep -E "/volumes/[^ ]* $1" /proc/mounts; }

check_nfs() {
  local export='nfs: {server: 127.0.0.1, path: /exports}'
  mkdir -p /exports
  echo precious > /exports/kept
  add_nfs_export '/exports 127.0.0.0/8(rw,no_root_squash,no_subtree_check)'
  complete_job inline "$export" 'echo written > /data/file' 'subPath: part'
  expect "write below a subPath" written "$(cat /exports/part/file)"
  complete_job read-only 'nfs: {server: localhost, path: /exports, readOnly: true}' \
    'cat /data/kept; ! touch /data/new'
  piecework apply -f - <<CLAIM
apiVersion: v1
kind: PersistentVolume
metadata: {name: export}
spec:
  accessModes: [ReadWriteMany]
  capacity: {storage: 1Gi}
  persistentVolumeReclaimPolicy: Delete
  mountOptions: [nfsvers=3, nolock]
  $export
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: export}
spec: {accessModes: [ReadWriteMany], storageClassName: "", resources: {requests: {storage: 1Gi}}}
CLAIM
  complete_job claimed 'persistentVolumeClaim: {claimName: export}' 'grep vers=3 /proc/mounts'
  start_job missing 'nfs: {server: 127.0.0.1, path: /missing}' true
  retry has_event 'FailedMount.*127.0.0.1:/missing'
  piecework delete job inline read-only claimed missing
  piecework delete pvc export

  # The second run cleans up after the first, which is killed with the export mounted.
  piecework image import --data-dir /var/lib/runs busybox
  print_job killed "$export" 'touch /data/running; sleep 600' > /tmp/killed.yaml
  piecework run --data-dir /var/lib/runs /tmp/killed.yaml &
  retry test -e /exports/running
  kill -KILL $!
  wait $! || true
  print_job next "$export" 'cat /data/kept' | piecework run --data-dir /var/lib/runs -
  retry has_no_mounts nfs

  check_dead_nfs_server "$export"
  expect "remote data" "precious written" "$(cat /exports/kept /exports/part/file | xargs)"
}

check_dead_nfs_server() {
  start_job holder "$1" 'touch /data/held; sleep 600'
  retry test -e /exports/held
  nft 'add table inet outage; add chain inet outage input { type filter hook input priority 0; };
    add rule inet outage input tcp dport 2049 drop'
  start_job stuck "$1" true
  complete_job bystander 'emptyDir: {}' true
  retry has_event 'FailedMount.*stuck.*127.0.0.1:/exports'
  piecework delete job holder stuck bystander
  retry has_no_mounts nfs
  nft delete table inet outage
}

has_huge_pages() { piecework get nodes -o json | grep '"hugepages-2Mi": "16Mi"'; }

check_huge_pages() {
  local limits='hugepages-2Mi: 4Mi, memory: 64Mi'
  sysctl vm.nr_hugepages=8
  systemctl restart piecework-server
  retry has_huge_pages
  complete_job pages 'emptyDir: {medium: HugePages}' \
    'grep -x 4194304 /sys/fs/cgroup/hugetlb.2MB.max; fallocate -l 4M /data/file' '' "$limits"
  complete_job sized 'emptyDir: {medium: HugePages-2Mi}' \
    'fallocate -l 4M /data/file; ! fallocate -l 2M /data/more' '' "$limits"
  complete_job unrequested 'hostPath: {path: /dev/hugepages}' '! fallocate -l 2M /data/file'
  piecework delete job pages sized unrequested
  retry has_no_mounts hugetlbfs
  retry grep -E 'HugePages_Free: +8$' /proc/meminfo
  # Huge pages reduce the allocatable memory, all of which the `team` scenario needs.
  sysctl vm.nr_hugepages=0
  echo "ok huge pages"
}
