cat >claim.yaml <<'END'
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
END
write_job() { # write_job NAME SCRIPT
  cat >"$1.yaml" <<END
apiVersion: batch/v1
kind: Job
metadata: {name: $1}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      securityContext: {runAsUser: 999}
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
        - name: main
          image: busybox
          volumeMounts: [{name: data, mountPath: /data}]
          command: [sh, -ec, '$2']
END
}
write_job writer 'mkdir -m 700 /data/private; echo row >/data/private/table'
write_job reader 'cat /data/private/table'
