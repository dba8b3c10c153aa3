# shellcheck shell=bash
# Saves the results of a sweep as files, or copies those.

piecework run -q --host --name sweep --array "1-$SIZE" -- echo {} >/dev/null
save() { piecework results --data-dir data sweep --dir out; }

subject() {
  measure save
  find out -name stdout | wc -l | expect "$SIZE"
}

reference() {
  save
  measure cp -r out copy
}
