# Waits until the runner with the PID $1, or its shim, repeats a write that stores nothing.
shim=$(ps -o ppid= -p "$1" | tr -d ' ')
count() { awk -v name="$2:" '$1 == name { sum += $2 } END { print sum }' "/proc/$1/io" "/proc/$shim/io"; }
bytes='' calls=0
until [ "$(count "$1" syscw)" -gt $((calls + 2)) ] && [ "$(count "$1" wchar)" = "$bytes" ]; do
  now=$(count "$1" wchar)
  [ "$now" = "$bytes" ] || { bytes=$now; calls=$(count "$1" syscw); }
  sleep 0.05
done
