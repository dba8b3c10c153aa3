# One execution of an item of a sweep. See ledger.rs.
set -eu
directory=${0%/*} index=$1 last=$2 pause=$3 collects=$4
read -r token </proc/sys/kernel/random/uuid

echo "started $index $token" >>"$directory/ledger"
sed "s/^/$index $token /" "$directory/first-half"
[ "$pause" = 0 ] || sleep "$pause"
# The sweep must not end before its last fault.
[ "$index" != "$last" ] || flock --shared "$directory/gate" true
sed "s/^/$index $token /" "$directory/second-half"
echo "stderr of $token" >&2
if [ "$collects" = true ]; then
  # An item never fails by itself, even on a full disk.
  until sed "s/^/$index $token /" "$directory/second-half" >"out/$index"; do
    sleep 0.2
  done 2>/dev/null
fi
echo "finished $index $token" >>"$directory/ledger"
