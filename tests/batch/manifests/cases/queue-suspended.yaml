# The Job is suspended until Kueue admits it.
apiVersion: batch/v1
kind: Job
metadata:
  name: queue-suspended
  labels: {kueue.x-k8s.io/queue-name: team}
spec:
  backoffLimit: 0
  suspend: true
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command: [sh, -c, echo ran]
