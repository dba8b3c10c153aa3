# The claim is not defined.
apiVersion: batch/v1
kind: Job
metadata: {name: missing-claim}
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
