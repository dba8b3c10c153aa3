script='echo {} >> log; sh s.sh settings; touch started.{}; until [ -e go.{} ]; do sleep 0.1; done'
resume() { piecework run --name $1 --resume --host -j2 --array 1-$2 --shell -- "$script"; }
start() {
    rm -f go.* started.*
    env --default-signal piecework run --name $1 --resume --host -j2 --array 1-$2 --shell -- "$script" &
}
echo 'cat $1' > s.sh
echo one > settings

start interrupted 4
touch go.1 go.2
eventually '[ -e started.3 -a -e started.4 ] && piecework why interrupted | grep "2 of 4"'
kill -INT $!
exits 130 wait $!
touch go.3 go.4
resume interrupted 4

for file in s.sh settings; do
    start ${file%.sh} 2
    eventually '[ -e started.1 -a -e started.2 ]'
    echo '# edited' >> $file
    touch go.1 go.2
    exits 2 wait $!
    exits 2 resume ${file%.sh} 2
    grep "$file changed while it was in use" err
done

# The second item stands for a user who replaces the script, which the third one then runs.
echo 'echo old; [ $1 != 2 ] || mv new.sh mixed.sh' > mixed.sh
echo 'echo new' > new.sh
mixed() { piecework run --name mixed --resume -k --host -j1 --array 1-3 "$@" -- sh mixed.sh {}; }
exits 2 mixed
grep 'in job/mixed, 2 of 3 results may be stale' err
mixed --stale rerun | uniq | equals new
