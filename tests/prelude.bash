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

# eventually SCRIPT: repeats it until it succeeds, for up to a minute. The pauses grow from 0.05
# to 0.5 seconds, which leaves the CPU to other tests.
eventually() {
  # shellcheck disable=SC2016
  local pause='sleep "${_ms:=50}e-3"; _ms=$((_ms < 400 ? _ms * 5 / 4 : 500))'
  timeout 60 bash -o pipefail -c "until eval \"\$0\"; do $pause; done" "$*"
}
