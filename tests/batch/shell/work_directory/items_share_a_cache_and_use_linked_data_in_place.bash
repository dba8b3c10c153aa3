mkdir set source; echo 1 > set/a; ln -s ../set source/data
item='echo >> "$PIECEWORK_CACHE/runs"; cat data/a; wc -l < "$PIECEWORK_CACHE/runs"'
for mode in {--host,"--image busybox --mount $PWD/set:$PWD/set"}\ --batch\ {off,2}; do
    exits 0 piecework run $mode --upload source --array 0-1 -j1 -- sh -ec "$item"
    xargs < out | equals '1 1 1 2'
    grep 'used in place.*data -> /' err
done
exits 2 piecework run --image busybox --upload source -- true
grep -e --mount err
exits 0 piecework run --name linked --host --upload source -- true
mv set moved
exits 1 piecework rerun linked
grep 'which this node cannot read' err
ln -sfn .. source/data
exits 2 piecework run --host --upload source -- true
