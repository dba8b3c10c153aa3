# The container exits 0 on SIGTERM. A host shutdown must complete the Job with this one Pod.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shutdown-success}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Mi}
---
apiVersion: batch/v1
kind: Job
metadata: {name: shutdown-success}
spec:
  backoffLimit: 1
  template:
    spec:
      restartPolicy: Never
      volumes:
      - name: work
        persistentVolumeClaim: {claimName: shutdown-success}
      containers:
      - name: main
        image: busybox
        imagePullPolicy: IfNotPresent
        command: [sh, -ec]
        args:
        - |
          if [ -e /scratch/sent ]; then echo second-time | tee -a /scratch/sent; exit 0; fi
          trap "echo first-time | tee /scratch/sent; exit 0" TERM
          while :; do sleep 1; done
        volumeMounts:
        - {name: work, mountPath: /scratch}
