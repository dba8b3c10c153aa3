start live; run=$!
kill -STOP $run
eventually "grep 'State:.T' /proc/$run/status"
exits 2 piecework cancel live; grep "kill -CONT $run" err
exits 2 piecework cancel --all
exits 1 piecework logs -f live --all
exits 0 piecework why live
kill -CONT $run

piecework wait live 2> waiting & waiter=$!
piecework logs -f live > follow & follower=$!
eventually 'grep "up a" follow && grep Using waiting'
kill -KILL $run
exits 1 wait $follower
if wait $waiter; then false; fi

mkfifo pipe
piecework run --name input --host -i -- sh -c 'touch input; cat' <> pipe &
eventually '[ -e input ]'
exits 2 piecework suspend input; grep Ctrl-Z err
piecework cancel input; exits 1 wait $!
