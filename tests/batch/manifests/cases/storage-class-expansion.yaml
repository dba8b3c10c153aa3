# The StorageClass allows volume expansion.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: growing}
provisioner: piecework.dev/host-directory
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
  storageClassName: growing
---
apiVersion: batch/v1
kind: Job
metadata: {name: storage-class-expansion}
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
