piecework submit --name daemon --image busybox -- sh -c 'echo started; sleep 999 &'
# The pause keeps these Pods from ending the moment that they start.
attach 1 changed -k --array 0-2 --shell -- \
    'sleep 2; echo own > /dev/termination-log; [ {} = 1 ] && printf "a\r\n" || printf "b\0\377"'
grep 'item 1 .*does not match its checksum.*guide/kubernetes.md' err
grep -c 'its checksum\|unverified' err | equals 1
exits 1 piecework results changed
grep 'of item 1 does not match its checksum' err
# The pause lets the client follow a running Pod.
attach 1 live -- sh -c 'printf "a\r\n"; sleep 2'
grep 'does not match its checksum' err
exits 0 piecework wait job/daemon
exits 0 piecework results daemon
grep -x started out
grep unverified err
