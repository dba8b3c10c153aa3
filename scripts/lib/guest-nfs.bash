# The `nfs` scenario: one data directory on two NFS clients and their server. Sourced by guest.bash.

# on HOST ARGUMENT...: runs piecework as an ordinary user, with HOST's view of the home directory.
on() {
  setpriv --reuid=nobody --regid=nogroup --clear-groups \
    env -i -C "/homes/$1" HOME="/homes/$1" PATH="$PATH" timeout -k 10 1800 piecework "${@:2}"
}

mount_homes() {
  mkdir -p /homes/{server,a,b}
  chown nobody /homes/server
  add_nfs_export '/homes/server 127.0.0.0/8(rw,no_subtree_check)'
  # With different versions, the mounts share neither caches nor a client ID.
  mount -t nfs -o vers=4.2,nosharecache 127.0.0.1:/homes/server /homes/a
  mount -t nfs -o vers=4.1,nosharecache 127.0.0.2:/homes/server /homes/b
}

check_shared_home() {
  local host pid pids=()
  mount_homes
  on server run --name earlier --host -- echo kept
  expect "converted archive" kept "$(on a results earlier)"

  on a run --name live --host -- sh -c 'touch started; exec sleep 1800' &
  retry test -e /homes/server/started
  # The runs start one by one, because an emulated machine is slow, and then record at once.
  # Every other output is large enough for a file of its own.
  local script='touch /tmp/ready-$0; until [ -e /tmp/ready-server ]; do sleep 1; done
    head -c $((JOB_COMPLETION_INDEX % 2 ? 30 : 300000)) /dev/urandom | base64'
  for host in a b server; do
    on $host run --name "sweep-$host" --host --array 0-5 -j1 -- sh -c "$script" $host \
      > "/tmp/sweep-$host" &
    pids+=($!)
    retry test -e "/tmp/ready-$host"
  done
  for pid in "${pids[@]}"; do wait "$pid"; done
  on b results sweep-a | cmp - /tmp/sweep-a
  on server results sweep-b | cmp - /tmp/sweep-b
  on a results sweep-server | cmp - /tmp/sweep-server
  on b history live -o json | grep '"state": "Running"'

  kill -KILL "$(pgrep -of '^piecework run --name live')"
  wait
  on b history live -o json | grep '"state": "Interrupted"'
  on a run --host -- true
  expect "earlier result" kept "$(on b results earlier)"
  # Other scenarios leave their files in /var/tmp too.
  expect "leftovers" "" \
    "$(find /homes/server /var/tmp -user nobody \( -name 'run-*' -o -name damaged \))"
  check_shared_images
}

# Each container waits for the other, so both hosts have rootless namespaces at once.
check_shared_images() {
  local script='touch $0; until ls | grep $1; do sleep 1; done'
  cp -r --no-preserve=mode busybox /homes/server/
  on a image import busybox
  on a run --image busybox --here -- sh -c "$script" from-a from-b &
  retry test -e /homes/server/from-a
  on b run --image busybox --here -- sh -c "$script" from-b from-a
  wait $!
  echo "ok containers on both clients"
}
