trap 'piecework server --stop' EXIT
is_stale() {
    exits 2 piecework wait a -o json
    grep '"stale": "1,2"' out
    exits 2 piecework results a
    xargs < out | equals 'old old new'
    grep ' s.sh has changed' err
    piecework why a | grep '2 of 3 results may be stale'
}

# The second item stands for a user who replaces the script, which the third one then runs.
for policy in keep rerun; do
    echo 'echo old; [ $1 != 2 ] || mv new.sh s.sh' > s.sh
    echo 'echo new' > new.sh
    piecework submit --name a --host -j1 --array 1-3 -- sh s.sh {}
    is_stale
    (mkdir -p elsewhere; cd elsewhere; is_stale)
    eval "$(grep -o "piecework rerun .* --stale $policy.*" err)"
    piecework wait a
    # An edit after the last item stops no reader.
    echo 'echo newer' > s.sh
    piecework results a > $policy
    piecework why a | { ! grep stale; }
done
# The name of a stale sweep can have passed to another.
echo 'echo old; [ $1 != 2 ] || mv new.sh s.sh' > s.sh
echo 'echo new' > new.sh
exits 2 piecework run --attach --name a --host -j1 --array 1-3 -- sh s.sh {}
uid=$(piecework why a -o json | grep -oP '"uid": "\K[^"]+')
piecework run --attach --name a --host -- true
exits 2 piecework wait $uid
eval "$(grep -o "piecework rerun $uid .* --stale keep.*" err)"
piecework wait $uid
cat keep rerun | xargs | equals 'old old new new new new'
