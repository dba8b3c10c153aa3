cat >job.yaml <<'END'
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: database}
spec:
  template:
    spec:
      restartPolicy: Never
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
        - name: main
          image: busybox
          volumeMounts: [{name: data, mountPath: /data}]
          command:
            - sh
            - -ec
            - |
              mkdir -p /data/base/1
              echo row >/data/base/1/table
              ln -s /etc /data/base/link
              chown -hR 999:999 /data
              chmod 500 /data/base/1
END
piecework run job.yaml
equals row <"$(echo ../data/claims/*/data/base/1/table)"
find ../data/claims ! -user "$(id -u)" | equals ''
rm -r ../data/claims
