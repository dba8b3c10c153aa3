context=$(kubectl config current-context)
find_item() { kubectl get pods -l job-name=$1,batch.kubernetes.io/job-completion-index=1 -o name; }
export -f find_item
wait_for_item() { eventually "kubectl exec \$(find_item $1) -- ls /up"; }
follow() {
    : > out
    env --default-signal piecework $1 --context "$context" "${@:2}" > out 2> err &
}
follow run --name away --image busybox --array 0-1 --shell -- \
    'echo {}; [ {}$T != 1 ] || { touch /up; sleep 999; }'
eventually grep -x 0 out
wait_for_item away
kill -HUP $!
wait $! || [ $? = 3 ]
grep "piecework results away --context" err
pod=$(find_item away)
echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'${pod#*/}'"}}' |
    kubectl create --raw /api/v1/namespaces/default/pods/${pod#*/}/eviction -f -
kubectl wait --for=delete $pod
wait_for_item away
kubectl get job/away -o jsonpath='{.status.active} {.status.failed}' | equals '1 '
exits 0 piecework cancel away
exits 1 piecework wait job/away

follow rerun away
eventually grep -x 0 out
wait_for_item away-rerun-1
kill -INT $!
wait $! || [ $? = 130 ]
cat err >&2
grep '1 of 2 succeeded; to continue: piecework rerun away --failed' err
exits 0 piecework rerun away --failed --stale keep --env T=0
piecework results away | equals $'0\n1'
