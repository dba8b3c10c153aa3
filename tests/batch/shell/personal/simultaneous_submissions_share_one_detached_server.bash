for name in a b c; do
    (PROJECT=secret piecework submit --name $name --host -- echo $name 2> $name.err 7>&1 |
        equals $name) &
    pids+=($!)
done
for pid in "${pids[@]}"; do wait $pid; done
cat ?.err | grep -c 'Started a personal server' | equals 1
piecework wait a b c
pid=$(server_pid)
cut -d' ' -f6 /proc/$pid/stat | equals $pid
readlink /proc/$pid/cwd | equals /
exits 1 grep PROJECT /proc/$pid/environ

piecework submit --name daily --schedule @daily --host -- true
mv ../data ../moved
eventually "has_ended $pid"
