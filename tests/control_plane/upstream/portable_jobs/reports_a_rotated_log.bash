script='echo " "; until [ -e /go ]; do sleep 1; done
    yes $(seq -s: 99) | head -c 11000000; touch /full; until [ -e /end ]; do sleep 1; done'
piecework submit --name big --image busybox -- sh -c "$script"
: > out
attach 1 unchecked --env PATH=/none -- /bin/sh -c "PATH=/bin:/usr/bin; $script" &
timeout 90 sh -c 'until [ -s out ] && kubectl exec job/big -- touch /go; do sleep 1; done'
kubectl exec job/unchecked -- /bin/touch /go
for job in job/big job/unchecked; do
    timeout 90 sh -c 'until kubectl exec $0 -- /bin/ls /full &&
        kubectl logs $0 --limit-bytes=1 > first && ! grep -q " " first; do sleep 1; done' $job
    kubectl exec $job -- /bin/touch /end || true
done
wait $!
grep 'is truncated' err
exits 0 piecework wait job/big
exits 1 piecework results big
grep 'item 0 does not match its checksum' err
