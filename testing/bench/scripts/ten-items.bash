# shellcheck shell=bash
# Runs ten tiny items again and again, because once is too short to time reliably.

repeat() { for _ in $(seq "$SIZE"); do seq 10 | "$@"; done >out; }
check() { sort -n out | uniq -c | grep -c "^ *$SIZE " | expect 10; }

subject() {
  warm_up
  measure repeat piecework run -q --host --each-line - -- /bin/echo
  check
}

reference() {
  parallel true ::: 1
  measure repeat parallel /bin/echo
  check
}
