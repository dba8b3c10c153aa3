# The steps of the `rootless`, `shutdown` and `clock` scenarios. Sourced by guest.bash.

# These run as root.
set_second_cpu() { echo "$1" > /sys/devices/system/cpu/cpu1/online; }
keep_processes_of() { loginctl enable-linger "$1"; }
move_clock() { date --set "$1 days"; }
has_no_processes() { ! pgrep -u "$1"; }
wait_for_logout() { retry has_no_processes "$1"; }

# The rest run as an ordinary account.
check_repeated_runs() { # check_repeated_runs COUNT
  piecework doctor
  piecework image import busybox
  local run failures=0
  for run in $(seq "$1"); do
    [ "$(piecework run --quiet --image busybox -- echo "$run" < /dev/null)" = "$run" ] ||
      failures=$((failures + 1))
  done
  expect "failures in $1 runs on $(nproc) CPU" 0 $failures
}

# Starts a Job with no retries that survives only a graceful termination.
start_disruptable_job() { # start_disruptable_job NAME
  retry node_is_ready
  sed "s/machine-shutdown/$1/" tests/cases/machine-shutdown.yaml | piecework apply -f -
  retry kubectl --kubeconfig ~/.local/share/piecework/kubeconfig exec "job/$1" -c main -- \
    test -s /scratch/trace || { piecework why "$1"; return 1; }
}

start_user_service() {
  piecework image import busybox
  install -D /usr/local/bin/piecework ~/.local/bin/piecework
  install -Dm644 -t ~/.config/systemd/user deploy/systemd/piecework-user.service
  # The system's server has the default port.
  install -D /dev/stdin ~/.config/piecework/server.toml <<< 'listen = "127.0.0.1:0"'
  systemctl --user enable --now piecework-user
  retry test -e ~/.local/share/piecework/kubeconfig
  start_disruptable_job user-service
}

start_installed_server() {
  systemctl --user disable --now piecework-user
  rm ~/.config/piecework/server.toml
  piecework server --install
  start_disruptable_job installed
  cd
  piecework submit --name checkpoint --host -- sh -c \
    '[ ! -e saved ] || exit 0; trap "touch saved; exit 1" TERM; touch started; sleep 3600 & wait' \
    < /dev/null
  retry test -e started
}

check_disruption() { # check_disruption JOB
  retry node_is_ready
  piecework wait --for=condition=Complete "job/$1" --timeout=300s
  local pod
  pod=$(piecework get pods -l "job-name=$1" --field-selector status.phase=Succeeded -o name)
  expect "termination order" "began pre-stop main-saved sidecar-ended" \
    "$(piecework logs -c main "$pod" | xargs)"
  piecework get pods -l "job-name=$1" -o json | grep '"type": "DisruptionTarget"'
  [ "$1" != installed ] || piecework wait checkpoint --timeout=300s
}

run_schedule_once() {
  cd
  piecework server --install
  piecework submit --name tick --schedule '* * * * *' --host -- touch ticked < /dev/null
  retry test -e ticked
}

check_schedule_waits() {
  # The server replaces the kubeconfig's certificate, which is not valid yet, within a minute.
  retry piecework get cronjob tick
  piecework why tick | tee ~/why
  grep -q ClockSetBack ~/why
  grep -qE 'next run is due in (2d|47h)' ~/why
  piecework delete cronjob tick
}
