trap 'piecework server --stop' EXIT
write() {
    cat > job.yaml <<END
apiVersion: batch/v1
kind: Job
metadata: {name: $name}
spec:
  completionMode: Indexed
  completions: 2
  backoffLimitPerIndex: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - {name: main, image: busybox, envFrom: [{secretRef: {name: key}}], command: [sh, -c, '$1']}
---
{apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {KEY: $2}}
END
}
broken='echo old; [ $JOB_COMPLETION_INDEX = 0 ]'
attach='' file=''
for name in local server; do
    [ $name = local ] || { attach=--attach; file='-f job.yaml'; }
    write "$broken" first
    exits 1 piecework run $attach job.yaml
    exits 1 piecework rerun $name --failed $file
    sed -i 's/^spec:/&\n  parallelism: 2/' job.yaml
    exits 1 piecework rerun $name --failed $file
    write "$broken" second
    exits 2 piecework rerun $name --failed $file
    grep 'secret/key has changed (1 item)' err
    write 'echo new' first
    exits 2 piecework rerun $name --failed $file
    grep 'the manifest has changed (1 item)' err
    piecework rerun $name --failed $file --stale keep
    piecework results $name | xargs | equals 'old new'
    write 'exit 1' first
    exits 1 piecework rerun $name $file
done

# An option of the run has changed the Job, and a rerun cannot do that to the edited one.
name=changed
write 'echo old' first
piecework run job.yaml --set job:spec.parallelism=2
write 'echo new' first
exits 2 piecework rerun changed
grep 'piecework run' err
piecework rerun changed --stale keep | grep old
