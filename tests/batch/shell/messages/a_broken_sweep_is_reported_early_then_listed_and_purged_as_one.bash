echo '[ -e fixed ] && exit; [ $1 = slow ] || exit 7; touch up; exec sleep 999' > work
piecework run --name fit --host --each x=a,b,c,d,e,slow -j1 --batch off \
    -- sh work {x} 2> notes &
eventually "[ -e up ] && grep 'first 5 items to finish have failed with exit code 7' notes"
kill $!
exits 130 wait $!
grep -A1 'stopped 1 running item' notes | grep x=slow
exits 1 grep -e job.batch -e Pod notes

exits 1 piecework rerun fit --index 0
touch fixed
piecework rerun fit --failed
exits 0 piecework history
grep -c fit out | equals 1
grep -E '^fit +Complete +6/6 .*sh work' out
piecework history --failed | equals ''
exits 0 piecework history fit
grep "^Directory: *$PWD" out
grep -E '^fit-rerun-1 +Failed +0/1 .*sh work' out
piecework history --purge fit-rerun-1
piecework history | equals ''
