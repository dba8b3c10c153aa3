# The claim names an unknown StorageClass.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
  storageClassName: standard
---
apiVersion: batch/v1
kind: Job
metadata: {name: storage-class-unknown}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: data}
      containers:
      - name: main
        image: busybox
        command: [sh, -c, touch /data/x && echo ran]
        volumeMounts:
        - {name: data, mountPath: /data}
