# The suite itself may run under nice.
renice 0 $$ || true
show='nice; nproc; ulimit -v; ulimit -t; ionice'
bash -c "$show" > expected
cpu=$(grep Cpus_allowed_list /proc/self/status | grep -o '[0-9]*$')
compare() {
    exits 0 piecework submit --name shown --host -- env -u OMP_NUM_THREADS bash -c "$show"
    piecework wait shown
    piecework results shown | diff expected -
}

# Any user can undo these.
(ulimit -S -v 8000000 -t 600; taskset -c $cpu ionice -c 3 \
    piecework submit --name daily --schedule @yearly --host -- true)
first=$(server_pid)
compare
server_pid | equals $first

# Only root can undo these, so another user's server is replaced.
piecework server --stop
(ulimit -v 8000000 -t 600; nice -n 19 \
    piecework submit --name long --host --cpus 0 -- sh -c "echo >> runs; $gate")
eventually '[ -e started ]'
if [ $(id -u) != 0 ]; then
    # A shell that has more of one thing and less of another leaves it alone.
    (ulimit -f 1000000; exits 0 piecework submit --host -- true)
    grep "warning.*lower limits than this shell (priority, ulimit -t, ulimit -v)" err
    compare
    grep 'Restarting your personal server' err
fi
# A root without CAP_SYS_RESOURCE needs the replacement too, but nobody needs a second one.
compare
compare
exits 1 grep -E 'Restarting|warning' <<< "$(cat err)"
touch go
piecework wait long
wc -l < runs | equals 1

if [ $(id -u) != 0 ]; then
    kill -KILL $(server_pid)
    exits 0 nice piecework history
    grep 'warning.*lower limits than before (priority)' err
    exits 0 piecework trigger daily
    grep 'Restarting your personal server' err
fi
