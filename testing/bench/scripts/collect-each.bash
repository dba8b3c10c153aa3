# shellcheck shell=bash
# Each item writes one small file.

mkdir project
check() { find project -name '*.out' -exec cat {} + | sort -n | expect "$(seq "$SIZE")"; }

subject() {
  warm_up
  measure piecework run -q --host --upload project --collect '*.out' --array "1-$SIZE" -- \
    sh -c 'echo {} >{}.out'
  check
}

reference() {
  seq "$SIZE" | measure xargs -P "$(nproc)" -I{} sh -c 'echo {} >project/{}.out'
  check
}
