for option in --no-history ''; do
    rm -f live.* follow
    start live $option; run=$!
    piecework wait live > waited & waiter=$!
    piecework logs -f live > follow 2> follow.err & follower=$!
    eventually 'grep "up a" follow && grep "up b" follow'
    eventually 'piecework logs live | grep -c up | grep 2'
    eventually 'piecework why live | grep "Running items: 0 (.*a), 1 (.*b)"'
    eventually 'piecework top | grep ^live'
    exits 0 piecework queue
    exits 1 piecework results live
    touch live.go
    wait $run; wait $waiter; wait $follower
    grep completed waited
    sort follow | xargs | equals 'down a down b up a up b'
done
