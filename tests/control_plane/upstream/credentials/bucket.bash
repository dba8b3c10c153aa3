touch "$FAULTS/unlisted"
exits 2 piecework submit --image busybox -- true
grep s3:ListBucket err
rm "$FAULTS/unlisted"

# An item's own exit code never stops the others.
exits 1 piecework run --attach --image busybox --array 1-2 -j 1 --shell -- 'echo {}; exit 77'
xargs <out | equals '1 2'

job=(--name long --image busybox --array 1-20 -j 1 --retries 1 --timeout 5h --shell)
AWS_CREDENTIAL_EXPIRATION=$(date -d '2 min' -Iseconds) \
  piecework run --attach "${job[@]}" -- 'echo {}; [ {} = 1 ] || sleep ${T:-3}' >ran 2>said &
eventually grep -sx 1 ran
touch "$FAULTS/expired"
wait $! && exit 1
cat said
grep 'warning: your AWS keys expire in' said
grep 'the AWS keys have expired' said
exits 1 grep FailJob said
kubectl wait --for=condition=Failed --timeout=90s job/long
kubectl get pods -l job-name=long -o jsonpath='{..terminated.message}' | grep 'keys have expired'
exits 2 piecework submit --image busybox -- true
grep 'the AWS keys have expired' err

rm "$FAULTS/expired"
piecework why long | tee why
grep 'AWS keys have expired' why
exits 0 piecework rerun long --failed --stale keep --batch 20 --env T=0
piecework results long | sort -n | cmp - <(seq 20)
