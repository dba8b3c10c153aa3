# job POD_FIELDS [CONTAINER_FIELDS]
job() {
    echo "{apiVersion: batch/v1, kind: Job, metadata: {name: a}, spec: {template: {spec: {$1
        restartPolicy: Never, containers: [{name: c, image: busybox, ${2-}}]}}}}"
}
check() { exits "$1" piecework run --attach --check "${@:2}"; }
add() { { echo ---; kubectl create "$@" --dry-run=client -o yaml; } >> more.yaml; }
for name in strict limited; do
    kubectl create namespace $name
    kubectl wait -n $name --for=create serviceaccount/default
done

# References count as present if the server or the manifests have them.
job 'serviceAccountName: worker, priorityClassName: high,
        volumes: [{name: v, persistentVolumeClaim: {claimName: data}}],' \
    'env: [{name: A, valueFrom: {secretKeyRef: {name: token, key: value}}}],
        envFrom: [{configMapRef: {name: extra, optional: true}}]' > job.yaml
check 2 job.yaml
grep 'job.yaml:.*Secret "token" not found' err
grep 'ServiceAccount "worker" not found' err
grep 'PriorityClass "high" not found' err
grep 'PersistentVolumeClaim "data" not found' err
grep 'found 4 blockers' err
job 'serviceAccountName: worker,' \
    'env: [{name: A, valueFrom: {secretKeyRef: {name: token, key: value}}}]' > job.yaml
kubectl create secret generic token --from-literal=other=1
add serviceaccount worker
check 2 job.yaml more.yaml -o json
grep "couldn't find key value" out
add secret generic token --from-literal=value=1
check 0 job.yaml more.yaml
grep -x '.*no blockers found' err

# A command adapts to the Pod Security level, and a manifest does not.
job '' > plain.yaml
kubectl label namespace strict pod-security.kubernetes.io/enforce=restricted
eventually "! kubectl run a -n strict --image=a --dry-run=server"
check 2 -n strict plain.yaml
grep 'violates PodSecurity' err
check 0 -n strict --image busybox --each word=a,b -- echo {}
grep -x '.*no blockers found' err

# A quota blocks a Pod that can never fit, but not one that has to wait for others.
kubectl create quota memory -n limited --hard=limits.memory=1Gi
kubectl wait -n limited quota/memory --for='jsonpath={.status.used.limits\.memory}=0'
eventually "! kubectl run a -n limited --image=a --dry-run=server"
check 2 -n limited plain.yaml
grep 'must specify limits.memory' err
exits 2 piecework submit --check -n limited --image busybox --memory 2Gi -- true
grep -c 'quota.* memory' err | equals 1
job '' 'resources: {limits: {memory: 1Gi}}' > full.yaml
kubectl create -n limited -f full.yaml
kubectl wait -n limited quota/memory --for='jsonpath={.status.used.limits\.memory}=1Gi'
check 0 -n limited --image busybox --memory 1Gi -- true

# A check that cannot be made does not pass.
rm more.yaml
add namespace new
check 2 -n new plain.yaml more.yaml
grep 'cannot try its Pod before namespace/new is applied' err
kubectl create role jobs --verb=create,get,list --resource=jobs
kubectl create rolebinding jobs --role=jobs --user=ann
kubectl config view --flatten > ann.conf
kubectl --kubeconfig ann.conf config set users.kubeconfig.act-as ann
eventually "kubectl --kubeconfig ann.conf get jobs"
check 2 --kubeconfig ann.conf job.yaml -o json
grep 'cannot look for Secret "token"' err
grep 'cannot try its Pod: .*"ann"' err
grep '"passed": false' out
kubectl get jobs,pods -o name | equals ''

# Jobs that were created before another was refused are removed, and named.
kubectl create namespace few
kubectl create quota jobs -n few --hard=count/jobs.batch=1
kubectl wait -n few quota/jobs --for='jsonpath={.status.used.count/jobs\.batch}=0'
sed 's/name: a}/name: b}/' plain.yaml > second.yaml
exits 2 piecework submit -n few plain.yaml second.yaml
grep '/a deleted, because' err

job 'os: {name: linux},' 'lifecycle: {stopSignal: SIGINT}, tty: false' > signal.yaml
for command in 'submit --check' submit; do
    # shellcheck disable=SC2086
    exits 0 piecework $command signal.yaml
    grep -c drops err | equals 1
    grep -F 'the server drops spec.template.spec.containers[0].lifecycle.stopSignal' err
done
