# The pause shows that `run` waits for the notice.
notice='sleep 0.3; { echo "$(id -u) $(umask) $PWD $WORD $PIECEWORK_FAILED_JOB {}"; cat; } >> mail'
failing=(sh -c 'echo "\$(touch injected) \$\$ \$(HOME) %s"; exit 7')
(umask 027; WORD=kept exits 1 piecework run --name a --image busybox --on-failure "$notice" \
    -- "${failing[@]}")
head -n 1 mail | equals "$(id -u) 0027 $PWD kept a {}"
grep 'exit code 7' mail
grep -F '| $(touch injected) $$ $(HOME) %s' mail
[ ! -e injected ]
exits 0 piecework why a
grep -E 'command, job/a-notice-.{5}, succeeded' out
grep -v on-failure out | diff - <(tail -n +2 mail)

WORD=again exits 1 piecework rerun a -- no-such-program
grep -c "again a {}" mail | equals 1
piecework rerun a -- true
grep -c 'job/a failed' mail | equals 2

exits 1 piecework run --name b --host --on-failure 'echo no mailer; exit 3' -- false
grep '| no mailer' err
exits 0 piecework why b
exits 0 $(grep -o 'piecework why b-notice-.*' out)
grep 'exit code 3' out
exits 1 piecework rerun b --on-failure 'touch replaced'
[ -e replaced ]
exits 2 piecework run --host --on-failure ' ' -- false

mkdir gone
notice='touch relative || cat > "$TOP/orphaned"'
TOP=$PWD exits 1 env -C gone piecework run --host --on-failure "$notice" -- \
    sh -c 'rmdir "$PWD"; exit 4'
grep 'exit code 4' orphaned
