# shellcheck shell=bash
# Runs `echo` items that have a container each, or the same busybox without one.

check() { sort -n | expect "$(seq "$SIZE")"; }

subject() {
  import_busybox
  warm_up
  measure piecework run -q --image busybox --array "1-$SIZE" -- echo {} | check
}

reference() { seq "$SIZE" | measure xargs -n 1 -P "$(nproc)" busybox echo | check; }
