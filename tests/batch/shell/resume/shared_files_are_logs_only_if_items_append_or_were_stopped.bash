resume() { piecework run --name $1 --resume --quiet --host "${@:2}"; }
refuses() { exits 2 "${@:2}"; grep -F "$1" err; }

# Both items start before either writes, and end after both have.
echo header > log
rows() {
    resume rows -j2 --array 1-2 "$@" --shell -- 'sh s.sh {} before; echo {} | tee -a log; sh s.sh {} after'
}
echo 'touch $2.$1; until [ -e $2.1 -a -e $2.2 ]; do sleep 0.1; done' > s.sh
rows
rows
echo '# edited' >> s.sh
exits 0 rows --stale rerun
grep 'warning: what those items appended to log stays there' err
rm log
exits 0 rows
grep 'warning: what finished items wrote to log is gone' err

# The failed item writes last, and leaves no record.
echo 'echo $1 >> $2; [ $1 != 3 -o -e fixed ]' > logger.sh
logger() { resume logger -j1 --array 1-3 -- sh logger.sh {} log; }
exits 1 logger
grep 'repeat the command with --resume' err
grep 'piecework rerun' err && false
touch fixed
logger
echo mine >> log
refuses 'log has changed (3 items)' logger

grid() { resume grid --each a=1,2 --each b=x,y --shell -- 'echo {a} > out_{a}.txt'; }
grid
grid
rm out_1.txt
refuses 'out_1.txt was deleted (2 items)' grid

echo v0 > ref
cached() { resume cached -j1 --array 1-2 --shell -- '[ -f ref ] || echo v1 > ref; cat ref'; }
cached
echo v2 > ref
refuses 'ref has changed (2 items)' cached
