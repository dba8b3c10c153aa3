# The claim's PersistentVolume needs a CSI driver.
apiVersion: v1
kind: PersistentVolume
metadata: {name: shelf}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteMany]
  storageClassName: ''
  csi: {driver: files.example.com, volumeHandle: shelf}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: 1Gi}
  storageClassName: ''
  volumeName: shelf
---
apiVersion: batch/v1
kind: Job
metadata: {name: csi-persistent-volume}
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
