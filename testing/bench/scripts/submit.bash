# shellcheck shell=bash
# Queues tiny commands one by one, and waits until they are done.

submit_all() {
  for _ in $(seq "$SIZE"); do submit -- true; done >names
  wait_for jobs --all
}
subject() {
  start_server
  measure submit_all
  mapfile -t names <names
  wait_for "${names[@]}"
}

spool_all() {
  for _ in $(seq "$SIZE"); do tsp true; done >names
  tail -n "$(nproc)" names | xargs -n 1 tsp -w
}
reference() {
  export TS_SOCKET=$PWD/socket TMPDIR=$PWD
  on_exit tsp -K
  # Its server would keep the descriptor of the results open.
  tsp -S "$(nproc)" 3>&-
  measure spool_all
  tsp | grep -c finished | expect "$SIZE"
}
