# The Pod names a third-party scheduler.
apiVersion: batch/v1
kind: Job
metadata: {name: other-scheduler}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      schedulerName: gang-scheduler
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
