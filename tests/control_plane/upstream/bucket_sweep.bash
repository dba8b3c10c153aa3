# A sweep in batches equals a shell's, although its Pods and its Job are deleted and no client looks.
# Items log their starts on the node. `hold` waits until it is stopped once, and `flaky` fails once.
mkdir -p sweep/{project/out,node,shell}
cd sweep
node=$PWD/node
head -c 6000000 /dev/urandom > project/random
# shellcheck disable=SC2016
printf '%s\n' first 'two words' hold "it's" '$(HOME)' flaky large last > project/cases
cat > project/sim <<'END'
#!/bin/sh
if [ -d /node ]; then
    echo "$1" >> /node/starts
    case $1 in
        hold) mkdir /node/held 2>/dev/null && echo discarded && exec sleep 1000 ;;
        flaky) mkdir /node/failed 2>/dev/null && echo discarded && exit 3 ;;
    esac
fi
printf '%s\r\n\0' "$1"
echo "note of $1" >&2
[ "$1" = large ] && cat random
{ echo "$1"; head -c 3000 random; } | tee "out/$1.bin"
END
chmod +x project/sim
start_sweep() {
    piecework "$@" --name sweep --image busybox --mount "$node:/node" --upload . \
        --collect 'out/*' --each-line cases --batch 3 -j 3 --retries 1 -- ./sim {}
}
request() {
    curl -fsS --noproxy '*' --aws-sigv4 "aws:amz:$AWS_REGION:s3" \
        -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -H x-amz-content-sha256:UNSIGNED-PAYLOAD \
        "$AWS_ENDPOINT_URL/test$1" "${@:2}"
}
cp -r project/. shell
(cd shell; while IFS= read -r line; do ./sim "$line"; done < cases) > expected
cd project

start_sweep submit
uid=$(kubectl get job/sweep -o jsonpath='{.metadata.uid}')
eventually "[ -d '$node/held' ]"
kubectl delete pods -l job-name=sweep,batch.kubernetes.io/job-completion-index=0 --wait=false
until kubectl wait job/sweep --for=condition=Complete --timeout=1s 2>/dev/null; do
    kubectl delete pods --field-selector='status.phase!=Running,status.phase!=Pending' --wait=false
done
# The interruption is no failure.
kubectl get job/sweep -o jsonpath='{.status.succeeded} {.status.failed}' | equals '3 1'
kubectl delete job/sweep --cascade=foreground

piecework wait sweep
piecework results sweep | cmp - ../expected
piecework results sweep --dir ../results
for file in ../shell/out/*; do cmp "$file" "$(find ../results -name "${file##*/}")"; done
wc -l < "$node/starts" | equals 10

# A damaged record fails its readers, and only its items run again.
key=$(request "?list-type=2&prefix=content%2Fattempts%2F$uid%2F2%2F" | grep -oP '<Key>\K[^<]*' | tail -1)
request "/$key" -X PUT -d damaged
piecework results sweep > /dev/null 2> ../err && exit 1
cat ../err >&2
grep -E 'items? .*[67]' ../err
echo new >> cases
(cd ../shell; ./sim new) >> ../expected
start_sweep run --attach --resume --keep-order | cmp - ../expected
diff -r out ../shell/out
[ "$(wc -l < "$node/starts")" -le 13 ]

# Outcomes and time limits are those of items, not of batches.
cd ..
items=(--image busybox --array 1-4 --shell -- 'case {} in 2) exit 5 ;; 3) sleep 100 ;; esac; echo {}')
exits 2 piecework submit --batch auto "${items[@]}"
exits 2 piecework submit --batch 2 --max-fails 1 "${items[@]}"
exits 1 piecework run --attach --name mixed --batch 4 --timeout 5s "${items[@]}"
xargs < out | equals '1 4'
exits 1 piecework wait mixed
grep '2 of 4 succeeded' out
piecework rerun mixed --failed --stale keep --shell -- 'echo {}'
piecework results mixed | diff - <(seq 4)

# A scheduled run outlasts its Job, although no client has seen that.
piecework submit --name yearly --schedule @yearly --batch 2 --image busybox --array 1-2 -- echo {}
kubectl create job --from=cronjob/yearly yearly-1
kubectl wait job/yearly-1 --for=condition=Complete --timeout=120s
kubectl delete job/yearly-1
piecework results yearly | diff - <(seq 2)
