# shellcheck shell=bash
# Starts all items at once, and sends SIGTERM as soon as they run.

shopt -s nullglob
mkdir started
seq "$SIZE" >list
echo 'echo $$ >"started/$1"; exec sleep 600' >item

start_and_stop() {
  "$@" <list &
  local started=()
  while [ ${#started[@]} -lt "$SIZE" ]; do
    kill -0 $!
    sleep 0.01
    started=(started/*)
  done
  kill $!
  wait $! || true
}

# An orphan that has ended may not have been reaped yet.
check() { { ps -o stat= -p "$(cat started/* | paste -sd,)" | grep -v Z || true; } | expect ''; }

subject() {
  warm_up
  measure start_and_stop piecework run -q --host -j "$SIZE" --each-line - -- sh item
  check
}

reference() {
  parallel true ::: 1
  measure start_and_stop parallel -j "$SIZE" sh item
  check
}
