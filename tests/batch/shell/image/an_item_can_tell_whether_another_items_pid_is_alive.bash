# DuckDB removes the temporary files of every PID that `kill -0` does not find.
run='piecework run --timeout 60s --image busybox --here'
cat > owner <<'SCRIPT'
echo $$ > "$1.pid"
until [ -e finish ]; do sleep 0.05; done
SCRIPT
$run -- sh owner image & image=$!
piecework run --timeout 60s --host -- sh owner host & host=$!
eventually '[ -s image.pid ] && [ -s host.pid ]'
for pid in $(cat image.pid host.pid); do
    exits 1 $run -- sh -c "kill -0 \$\$ && kill -0 $pid"
    grep "$pid.*not permitted" err
    exits 1 $run -- sh -c "kill $pid"
    grep 'No such process' err
done
touch finish
wait $image
wait $host
exits 1 $run -- sh -c "kill -0 $(cat image.pid)"
grep 'No such process' err
