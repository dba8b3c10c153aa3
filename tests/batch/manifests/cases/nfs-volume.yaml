# The NFS server does not exist.
apiVersion: batch/v1
kind: Job
metadata: {name: nfs-volume}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      volumes:
      - name: data
        nfs: {server: 127.0.0.1, path: /exports/data}
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
        volumeMounts:
        - {name: data, mountPath: /data}
