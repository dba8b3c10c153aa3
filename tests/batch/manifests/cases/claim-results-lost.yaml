# The claim holds a result after the run.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
---
apiVersion: batch/v1
kind: Job
metadata: {name: claim-results-lost}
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
        command: [sh, -c, echo result >> /data/corpus-result.txt; wc -l < /data/corpus-result.txt]
        volumeMounts:
        - {name: data, mountPath: /data}
