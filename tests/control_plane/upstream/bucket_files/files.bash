cd "$(mktemp -dp .)"
mkdir -p project/out
cd project
echo untouched > out/old
cat > sim <<'EOF'
#!/bin/sh
env | grep -e AWS_ -e ITEM_TRANSFER -e SSL_CERT -e PIECEWORK_POD && exit 8
grep -qs AWS_ /proc/1/environ && exit 9
echo "item $1"
case $1$FIXED in 2) exit 0 ;; 3) exit 7 ;; esac
echo "result $1" > out/$1.txt
EOF
chmod +x sim
job=(--name files --image busybox --upload . --collect 'out/*.txt' --array 1-3 -j 3 -- ./sim {})
exits() {
    local code=0
    "${@:2}" > ../log 2>&1 || code=$?
    cat ../log >&2
    [ $code = $1 ]
}

for name in PIECEWORK_BUCKET PIECEWORK_TRANSFER_IMAGE; do
    exits 2 env -u $name piecework submit "${job[@]}"
    grep -q $name ../log
done
exits 2 env AWS_SECRET_ACCESS_KEY=wrong piecework submit --image busybox --collect a -- true

exits 1 piecework run --attach --set 'job:spec.template.spec.nodeSelector[kubernetes.io/os]=linux' \
    "${job[@]}"
kubectl get job/files -o jsonpath='{..nodeSelector.*}' | equals linux
grep -qF 'out/*.txt' ../log
[ "$(cat out/*.txt)" = 'result 1' ]
codes='{range .items[*]}{.status.containerStatuses[?(@.name=="main")].state.terminated.exitCode}{"\n"}{end}'
kubectl get pods -l job-name=files -o jsonpath="$codes" | sort | xargs | equals '0 1 7'
kubectl get secrets -o jsonpath='{..ownerReferences[*].name}' | grep -w files
kubectl get job/files -o yaml > ../job.yaml
exits 1 grep AWS_ ../job.yaml

# The logs of its Pods must not stand in for the records.
for command in results rerun; do
    env -u PIECEWORK_BUCKET piecework $command files > ../log 2>&1 && exit 1
    grep -qF "PIECEWORK_BUCKET=$PIECEWORK_BUCKET" ../log
done

# A rerun uses the snapshot.
rm sim
piecework rerun files --failed --stale keep --env FIXED=yes --dry-run -o json > ../rerun.json
exits 1 grep -e AWS_ -e secretKeyRef ../rerun.json
exits 0 piecework rerun files --failed --stale keep --env FIXED=yes
exits 0 piecework results files --dir ../results
find ../results -name '[123].txt' -exec cat {} + | sort | diff - <(seq -f 'result %g' 3)
[ -z "$(find ../results -name old)" ]
kubectl delete job files files-rerun-1
