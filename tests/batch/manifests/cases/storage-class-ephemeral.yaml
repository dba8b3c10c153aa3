# An ephemeral volume names an unknown StorageClass.
apiVersion: batch/v1
kind: Job
metadata: {name: storage-class-ephemeral}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      volumes:
      - name: data
        ephemeral:
          volumeClaimTemplate:
            spec:
              storageClassName: scratch
              accessModes: [ReadWriteOnce]
              resources:
                requests: {storage: 1Gi}
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
        volumeMounts:
        - {name: data, mountPath: /data}
