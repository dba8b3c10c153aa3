echo '[ $1 = 1 -o -e again ] || sh inner; echo $1 >> sent' > outer
# The pause stands for slow cleanup, which must not be cut short.
echo 'for s in INT TERM; do trap "sleep 0.2; echo $s > got; exit 1" $s; done' > inner
echo 'sleep 999 & touch up; wait' >> inner
for signal in INT TERM; do
    piecework run --name a $MODE --array 1-2 -j1 -- sh -e outer {} 2> log &
    eventually test -e up
    kill -$signal $!
    exits 130 wait $!
    grep $signal got
    grep -A1 'stopped 1 running item' log | grep -x '  index 2'
    grep '1 of 2 succeeded; to continue: piecework rerun a --failed' log
    touch again
    piecework rerun a --failed
    [ "$(xargs < sent)" = '1 2' ]
    rm up again sent
done
