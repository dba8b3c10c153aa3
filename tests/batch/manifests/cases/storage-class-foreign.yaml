# The StorageClass has an external provisioner.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: fast}
provisioner: disks.example.com
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
  storageClassName: fast
---
apiVersion: batch/v1
kind: Job
metadata: {name: storage-class-foreign}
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
