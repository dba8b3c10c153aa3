# The options and functions of test scripts, in which every command must succeed.
set -euo pipefail
shopt -s inherit_errexit

# exits CODE COMMAND...: also leaves the command's output in the files `out` and `err`.
exits() {
  local expected=$1 actual=0
  "${@:2}" >out 2>err || actual=$?
  cat out err
  [ "$actual" = "$expected" ]
}

# COMMAND | equals TEXT: unlike `[ "$(COMMAND)" = TEXT ]`, this fails if the command does.
equals() { [ "$(cat)" = "$1" ]; }

# eventually SCRIPT: repeats it until it succeeds, for up to a minute.
eventually() {
  # shellcheck disable=SC2016
  timeout 60 bash -o pipefail -c 'until eval "$0"; do sleep 0.05; done' "$*"
}
