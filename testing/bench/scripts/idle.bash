# shellcheck shell=bash
# Reports the anonymous memory of a personal server in MiB, and then its idle CPU use in percent.

start_server
# An unfinished Job keeps the server running.
piecework suspend --data-dir data "$(submit -- sleep 3600)"
pid=$(grep -oP '"pid": *\K[0-9]+' data/server.json)
count_ticks() { awk '{ print $14 + $15 }' "/proc/$pid/stat"; }
report_memory() { report "$(awk '/^RssAnon/ { print $2 / 1024 }' "/proc/$pid/status")"; }
readonly seconds=$((SIZE / 100 + 1))

subject() {
  for _ in $(seq "$SIZE"); do name=$(submit -- true); done
  wait_for "$name"
  sleep $seconds
  local before
  before=$(count_ticks)
  sleep $seconds
  report_memory
  report "$((100 * ($(count_ticks) - before) / seconds))e-2"
}

reference() {
  sleep $((2 * seconds))
  report_memory
}
