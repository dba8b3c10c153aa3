# Runs one item of a piecework Job. Only the checksum needs programs. Values are never evaluated.
# Arguments: item indexes, lines per input file, VARIABLE:COLUMN:MODIFIER list, command.
# Functions that print text end it with a dot, which protects trailing newlines.
pw_report=$PIECEWORK_CHECKSUM_FILE pw_tee=
[ -z "$pw_report" ] || exec 2>&1
[ -z "$PIECEWORK_UNREADABLE_INPUT" ] || exec 0>/dev/null
pw_locale=${LC_ALL-unset} LC_ALL=C
fail() { echo "piecework: $1" >&2; exit 125; }
find_index() {
  IFS=, n=${PIECEWORK_POSITION:?}
  for range in $1; do
    case $range in *:*) step=${range#*:} range=${range%:*} ;; *) step=1 ;; esac
    count=$(((${range#*-} - ${range%-*}) / step + 1))
    [ "$n" -lt $count ] && echo $((${range%-*} + n * step)) && return
    n=$((n - count))
  done
  fail "completion $PIECEWORK_POSITION has no item; create the Job from its options again"
}
read_line() {
  IFS=, n=$pw_index file=0
  for count in $1; do
    [ "$n" -lt "$count" ] && break
    n=$((n - count)) file=$((file + 1))
  done
  while IFS= read -r line; do
    [ $((n -= 1)) -lt 0 ] && printf %s "$line" && return
  done < "/.piecework-inputs/$file"
  fail "the input of item $pw_index is missing; create the Job from its options again"
}
print_byte() { printf "\\$(($1 / 64))$(($1 / 8 % 8))$(($1 % 8))"; }
print_column() {
  rest=${pw_line#??} n=1
  while [ "$n" -le "$1" ] && [ -n "$rest" ]; do
    text=${rest%%[\"\\]*}
    rest=${rest#"$text"}
    [ "$n" != "$1" ] || printf %s "$text"
    case $rest in
      '","'*) rest=${rest#???} n=$((n + 1)) ;;
      \\u00*)
        [ "$n" != "$1" ] || print_byte "0x$(printf %.2s "${rest#????}")"
        rest=${rest#??????} ;;
      \\[bfnrt]*) [ "$n" != "$1" ] || printf "$(printf %.2s "$rest")"; rest=${rest#??} ;;
      \\?*) [ "$n" != "$1" ] || printf %.1s "${rest#?}"; rest=${rest#??} ;;
      *) break ;;
    esac
  done
  echo .
}
print_value() {
  value=$pw_line
  [ "$1" = 0 ] || { value=$(print_column "$1"); value=${value%.}; }
  if [ -n "$2" ]; then
    path=${value%"${value##*[!/]}"}
    name=${path##*/}
    parent=${path%"$name"}
    parent=${parent%"${parent##*[!/]}"}
    case $2:$value in
      //:/*) value=${parent:-/} ;;
      //:*) value=${parent:-.} ;;
      /:?* | /.:?*) value=${name:-/} ;;
    esac
    case $2 in *.) case $name in *[!.]*.*) value=${value%.*} ;; esac ;; esac
  fi
  # The character U+10FE00 + N stands for the byte N.
  [ -z "$PIECEWORK_INPUT_RAW_BYTES" ] || {
    lead=$(printf '\364\217') low=$(printf '\272') high=$(printf '\273')
    while text=${value%%"$lead"["$low$high"]*}; [ "$text" != "$value" ]; do
      printf %s "$text"
      value=${value#"$text$lead"}
      case $value in "$low"*) base=128 ;; *) base=192 ;; esac
      print_byte $((base + ($(printf %d "'$(printf %.1s "${value#?}")") & 63)))
      value=${value#??}
    done
  }
  printf %s. "$value"
}
if [ -n "$1" ]; then
  pw_index=$(find_index "$1") || exit
  export JOB_COMPLETION_INDEX="$pw_index"
fi
[ -z "$2" ] || pw_line=$(read_line "$2") || exit
for pw_name in $3; do
  pw_rest=${pw_name#*:} pw_word=$pw_index
  [ "$pw_rest" = index ] || pw_word=$(print_value "${pw_rest%:*}" "${pw_rest#*:}") || exit
  export "${pw_name%%:*}=${pw_word%.}"
done
shift 3
# Expand references to variables, by the rules of a container's command.
for pw_rest do
  pw_word=
  while pw_word=$pw_word${pw_rest%%\$*}; [ "${pw_rest%%\$*}" != "$pw_rest" ]; do
    pw_rest=${pw_rest#*\$} pw_name=
    case $pw_rest in \(*\)*) pw_name=${pw_rest%%\)*}; pw_name=${pw_name#?} ;; esac
    case $pw_name in
      '' | [0-9]* | *[!A-Za-z0-9_]*) pw_word=$pw_word\$ pw_rest=${pw_rest#\$} ;;
      *)
        pw_rest=${pw_rest#*\)} pw_text="\$($pw_name)"
        eval "pw_word=\$pw_word\${$pw_name-\$pw_text}" ;;
    esac
  done
  shift
  set -- "$@" "$pw_word"
done
case $pw_locale in unset) unset LC_ALL ;; *) LC_ALL=$pw_locale ;; esac
unset PIECEWORK_CHECKSUM_FILE PIECEWORK_POSITION
# A background command ignores SIGINT and SIGQUIT. Bash can undo that, and dash needs GNU env.
case $1 in *=* | -*) ;; *)
  pw_word=--default-signal=INT,QUIT
  /usr/bin/env $pw_word sh -c : 2>/dev/null && set -- /usr/bin/env $pw_word "$@"
esac
# Copies all further output to the log, wc and sha256sum, which outlast the program.
measure_output() {
  type tee wc sha256sum sleep rm >/dev/null 2>&1 &&
    pw_dir=$(mktemp -d /dev/shm/.piecework-XXXXXX 2>/dev/null) &&
    mkfifo "$pw_dir/tee" "$pw_dir/wc" "$pw_dir/sum" 2>/dev/null || return
  pw_ignored='HUP TERM USR1 USR2'
  (trap '' $pw_ignored; exec wc -c <"$pw_dir/wc" >"$pw_dir/length" 2>/dev/null) &
  pw_readers=$!
  (trap '' $pw_ignored; exec sha256sum <"$pw_dir/sum" >"$pw_dir/digest" 2>/dev/null) &
  pw_readers="$pw_readers $!"
  (trap '' $pw_ignored; exec tee "$pw_dir/wc" "$pw_dir/sum" <"$pw_dir/tee") &
  pw_tee=$!
  exec >"$pw_dir/tee" 2>&1
}
# Exits with $1 once the output is in the log. A success adds its checksum to the Pod's status.
finish() {
  trap '' TERM INT QUIT
  [ -n "$pw_tee" ] || exit "$1"
  exec >/dev/null
  # A background process can keep the pipe open. The output then has no end, and no checksum.
  (sleep 10; kill -KILL $pw_tee) &
  wait $pw_tee && wait $pw_readers && [ "$1" = 0 ] &&
    read -r pw_length <"$pw_dir/length" && read -r pw_digest pw_rest <"$pw_dir/digest" &&
    printf '\npiecework-output %s %s' "$pw_length" "$pw_digest" >>"$pw_report"
  kill -KILL $!
  rm -r "$pw_dir"
  exit "$1"
}
[ -z "$pw_report" ] || measure_output
# A program that is stopped has not succeeded, even if it exits with 0.
exec 3<&0
(trap - INT QUIT; exec "$@") <&3 3<&- &
[ $$ = 1 ] && pw_target=-1 || pw_target=$!
trap 'kill -TERM $pw_target; while kill -0 $!; do wait $!; done; finish 143' TERM INT QUIT
exec 2>/dev/null
wait $!
finish $?
