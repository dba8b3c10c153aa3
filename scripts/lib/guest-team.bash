# The `team` scenario, with the steps of tests/batch/team/runaway.bash. Sourced by guest.bash.

call_as() { # call_as ACCOUNT FUNCTION
  {
    # An emulated machine needs longer.
    sed 's/timeout 60/timeout 600/' tests/prelude.bash
    cat tests/batch/team/runaway.bash
    echo "set -x; $2 < /dev/null"
  } | runuser --login "$1" --command 'bash -s'
}

check_team() {
  groupadd lab
  for name in ann bob; do useradd --create-home --groups lab "$name"; done
  local reserved threads
  reserved=$(awk '/^MemTotal/ { print $2 - 1024 * 1024 }' /proc/meminfo)
  threads=$(sysctl -n kernel.threads-max)
  echo "PIECEWORK_FLAGS=--team lab --system-reserved-memory ${reserved}Ki" > /etc/default/piecework
  systemctl restart piecework-server
  retry runuser --login ann --command 'piecework get jobs'
  retry node_is_ready
  sysctl kernel.threads-max=1000

  call_as ann start_work
  for row in $(call_as bob list_rows); do
    call_as bob "$row"
    call_as ann run_new_job
  done
  call_as bob take_spare_memory
  call_as ann claim_spare_memory
  call_as bob check_eviction
  call_as ann finish_work
  echo "ok no runaway stopped another member"

  sysctl kernel.threads-max="$threads"
  rm /etc/default/piecework
  systemctl restart piecework-server
  retry node_is_ready
}
